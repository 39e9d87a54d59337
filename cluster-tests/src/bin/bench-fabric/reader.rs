//! HTTP clients that only receive.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use crate::ground::Cache;

/// A reader gives up after so long without a byte.
const STALL: Duration = Duration::from_secs(60);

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
    caches: impl IntoIterator<Item = &'a Cache> + Copy,
    readers: usize,
    read: impl Fn(usize) -> io::Result<u64> + Sync,
) -> io::Result<Measured> {
    let cpu_s = || caches.into_iter().map(Cache::cpu_s).sum::<f64>();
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
    let stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(STALL))?;
    let mut stream = BufReader::with_capacity(128 << 10, stream);
    let get = |path| {
        stream.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nHost: {server}\r\n\r\n").as_bytes())?;
        reply(&mut stream).map_err(|error| io::Error::other(format!("{server}{path}: {error}")))
    };
    paths.into_iter().map(get).sum()
}

/// Receives a reply with status 200. Returns the length of its body.
fn reply(stream: &mut BufReader<TcpStream>) -> io::Result<u64> {
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    head.make_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.trim().parse().ok());
    let length: u64 = match length {
        Some(length) if head.starts_with("http/1.1 200") => length,
        _ => return Err(io::Error::other(format!("the reply is `{}`", head.trim()))),
    };
    let mut read = 0;
    while read < length {
        let came = stream.fill_buf()?.len();
        if came == 0 {
            return Err(io::Error::other(format!("the reply ended after {read} of {length} bytes")));
        }
        stream.consume(came);
        read += came as u64;
    }
    Ok(read)
}
