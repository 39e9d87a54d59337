//! HTTP clients that only receive.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::thread;
use std::time::{Duration, Instant};

use crate::ground::Cache;

/// A reader gives up after so long without a byte.
const STALL: Duration = Duration::from_secs(60);
/// A reader of ranges checks so many bytes at both ends of each piece that it receives.
const SAMPLE_BYTES: usize = 64;
/// The number of connections that fill a cache.
const FILL_READERS: usize = 16;
const CONTENT_LENGTH: &str = "content-length: ";

/// The sums of all readers of a measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measured {
    /// Bytes of bodies.
    pub(crate) bytes: u64,
    /// Time until the last reader was done.
    pub(crate) seconds: f64,
    /// Processor time of the caches meanwhile.
    pub(crate) cpu_s: f64,
}

/// Runs so many readers at once. `read` gets the reader's number, and returns the bytes read.
pub(crate) fn measure<'a>(
    caches: impl IntoIterator<Item = &'a Cache> + Clone,
    readers: usize,
    read: impl Fn(usize) -> io::Result<u64> + Sync,
) -> io::Result<Measured> {
    let cpu_s = || caches.clone().into_iter().map(Cache::cpu_s).sum::<f64>();
    let (before, begun, read) = (cpu_s(), Instant::now(), &read);
    let bytes = thread::scope(|scope| {
        let start = |reader: usize| scope.spawn(move || read(reader));
        let readers: Vec<_> = (0..readers).map(start).collect();
        let joined = readers
            .into_iter()
            .map(|reader| reader.join().map_err(|_| io::Error::other("a reader panicked"))?);
        joined.sum::<io::Result<u64>>()
    })?;
    Ok(Measured { bytes, seconds: begun.elapsed().as_secs_f64(), cpu_s: (cpu_s() - before).max(0.0) })
}

/// Reads files one after the other over one connection. Returns the bytes of their bodies.
pub(crate) fn read<'a>(server: SocketAddr, paths: impl IntoIterator<Item = &'a String>) -> io::Result<u64> {
    let mut stream = connect(server)?;
    let get = |path| {
        stream.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nHost: {server}\r\n\r\n").as_bytes())?;
        reply(&mut stream, "HTTP/1.1 200", |_, _| Ok(()))
            .map_err(|error| io::Error::other(format!("{server}{path}: {error}")))
    };
    paths.into_iter().map(get).sum()
}

/// Reads each path once, over several connections.
pub(crate) fn fill(server: SocketAddr, paths: &[String]) -> io::Result<()> {
    measure([], FILL_READERS, |reader| read(server, paths.iter().skip(reader).step_by(FILL_READERS)))
        .map(drop)
}

/// Reads ranges of one path over one connection, and compares samples with `file`. Returns the bytes of the bodies.
pub(crate) fn read_ranges<'a>(
    server: SocketAddr,
    path: &str,
    ranges: impl Iterator<Item = &'a Range<u64>>,
    file: &File,
) -> io::Result<u64> {
    let mut stream = connect(server)?;
    let get = |range: &Range<u64>| {
        let header = format!("Range: bytes={}-{}", range.start, range.end - 1);
        let request = format!("GET {path} HTTP/1.1\r\nHost: {server}\r\n{header}\r\n\r\n");
        stream.get_mut().write_all(request.as_bytes())?;
        let failed = |error| io::Error::other(format!("{server}{path}, {header}: {error}"));
        match reply(&mut stream, "HTTP/1.1 206", |offset, piece| check(file, range.start + offset, piece)) {
            Ok(length) if length == range.end - range.start => Ok(length),
            Ok(length) => Err(failed(format!("the reply has {length} bytes"))),
            Err(error) => Err(failed(error.to_string())),
        }
    };
    ranges.map(get).sum()
}

/// Compares both ends of `piece` with the bytes of `file` at `offset`.
fn check(file: &File, offset: u64, piece: &[u8]) -> io::Result<()> {
    let length = piece.len().min(SAMPLE_BYTES);
    let expected = &mut [0; SAMPLE_BYTES][..length];
    for start in [0, piece.len() - length] {
        file.read_exact_at(expected, offset + start as u64)?;
        if piece[start..start + length] != *expected {
            return Err(io::Error::other(format!("wrong bytes at offset {}", offset + start as u64)));
        }
    }
    Ok(())
}

fn connect(server: SocketAddr) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(STALL))?;
    Ok(BufReader::with_capacity(128 << 10, stream))
}

/// Receives a reply that begins with `status`. `inspect` gets each piece of the body with its offset. Returns the body's length.
fn reply(
    stream: &mut BufReader<TcpStream>,
    status: &str,
    inspect: impl Fn(u64, &[u8]) -> io::Result<()>,
) -> io::Result<u64> {
    let mut head = String::new();
    let mut length = None;
    // No step looks at each byte of the head, so an unoptimized build keeps up with the caches.
    while let line_bytes @ 3.. = stream.read_line(&mut head)? {
        if let Some((name, value)) = head[head.len() - line_bytes..].split_at_checked(CONTENT_LENGTH.len())
            && name.eq_ignore_ascii_case(CONTENT_LENGTH)
        {
            length = value.trim().parse().ok();
        }
    }
    let length: u64 = match length {
        Some(length) if head.starts_with(status) => length,
        _ => return Err(io::Error::other(format!("the reply is `{}`", head.trim()))),
    };
    let mut read = 0;
    while read < length {
        let came = stream.fill_buf()?.len();
        if came == 0 {
            return Err(io::Error::other(format!("the reply ended after {read} of {length} bytes")));
        }
        inspect(read, stream.buffer())?;
        stream.consume(came);
        read += came as u64;
    }
    Ok(read)
}
