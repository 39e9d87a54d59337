//! Sends hot chunks to clients without a copy.
//!
//! hyper and the HDFS bridge pass the slices of a body to the socket as they are. If one lies in the pages of a hot chunk, `vmsplice` puts these pages into a
//! pipe, and `splice` moves them on to the socket. The store sees to it that [lent](Lender) pages never change.

use std::borrow::Borrow;
use std::cell::Cell;
use std::io::{self, IoSlice, PipeWriter};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use fabric_store::Lender;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, SpliceFFlags, fcntl, splice};
use nix::libc::MSG_MORE;
use nix::sys::socket::{MsgFlags, sendmsg};
use nix::unistd::pipe2;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;

/// Minimum capacity of a pipe.
const MIN_PIPE_BYTES: usize = 64 << 10;
/// Maximum capacity of a pipe.
const MAX_PIPE_BYTES: usize = 1 << 20;
/// The capacity of all threads' pipes. Linux gives a user without privileges twice as much, and two processes run during an upgrade.
const ALL_PIPES_BYTES: usize = 32 << 20;

thread_local! {
    /// An empty pipe.
    static PIPE: Cell<Option<Pipe>> = const { Cell::new(None) };
}

struct Pipe {
    reader: OwnedFd,
    writer: PipeWriter,
}

impl Pipe {
    /// Returns a pipe with the start of `bytes` in it, and the length of that start.
    fn filled(bytes: &[u8], lender: &Lender) -> io::Result<(Self, usize)> {
        let pipe = PIPE.take().map_or_else(Self::new, Ok)?;
        let len = lender.lend(bytes, &pipe.writer)?;
        Ok((pipe, len))
    }

    fn new() -> Result<Self, Errno> {
        let (reader, writer) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
        let capacity = pipe_bytes(Handle::current().metrics().num_workers());
        fcntl(&writer, FcntlArg::F_SETPIPE_SZ(capacity as i32))?;
        Ok(Self { reader, writer: writer.into() })
    }
}

/// Returns the capacity of each thread's pipe. It is a power of two, because Linux would round it up to one.
fn pipe_bytes(threads: usize) -> usize {
    (ALL_PIPES_BYTES / threads.next_power_of_two()).clamp(MIN_PIPE_BYTES, MAX_PIPE_BYTES)
}

/// The connection of a client without TLS. It sends the slices of hot chunks without a copy.
pub struct ZeroCopy {
    tcp: TcpStream,
    /// Turns false if the system refuses a pipe or `vmsplice`, as some sandboxes do.
    may_lend: bool,
}

impl ZeroCopy {
    /// Wraps a connection.
    pub fn new(tcp: TcpStream) -> Self {
        Self { tcp, may_lend: true }
    }

    /// Lends the start of `bytes` to the socket, and returns its length. `None`: the bytes have to be copied.
    fn poll_lend(
        &self,
        context: &mut Context<'_>,
        bytes: &[u8],
        lender: &Lender,
    ) -> Poll<io::Result<Option<usize>>> {
        loop {
            ready!(self.tcp.poll_write_ready(context))?;
            let Ok((pipe, len)) = Pipe::filled(bytes, lender) else { return Poll::Ready(Ok(None)) };
            let mut sent = 0;
            let result = self.tcp.try_io(Interest::WRITABLE, || {
                while sent < len {
                    match splice(
                        &pipe.reader,
                        None,
                        &self.tcp,
                        None,
                        len - sent,
                        SpliceFFlags::SPLICE_F_NONBLOCK,
                    )? {
                        0 => return Err(io::ErrorKind::WriteZero.into()),
                        more => sent += more,
                    }
                }
                Ok(())
            });
            // A pipe with bytes left in it is closed, so that they cannot reach another client.
            match result {
                Ok(()) => PIPE.set(Some(pipe)),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock && sent == 0 => {
                    return Poll::Ready(Err(error));
                }
                Err(_) if sent == 0 => continue,
                Err(_) => {}
            }
            return Poll::Ready(Ok(Some(sent)));
        }
    }

    /// Copies the start of `slices` to the socket, and returns its length. With `has_more`, it waits there for the next write.
    fn poll_copy(
        &self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        has_more: bool,
    ) -> Poll<io::Result<usize>> {
        let flags = MsgFlags::MSG_NOSIGNAL | MsgFlags::from_bits_retain(if has_more { MSG_MORE } else { 0 });
        // tokio would call `writev`, which is dearer because it passes the kernel's layer for files.
        let send = || Ok(sendmsg::<()>(self.tcp.as_raw_fd(), slices, &[], flags, None)?);
        loop {
            ready!(self.tcp.poll_write_ready(context))?;
            match self.tcp.try_io(Interest::WRITABLE, send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }
}

/// Returns the index and the lender of the first slice that lies in a hot chunk.
fn first_hot(slices: &[IoSlice<'_>]) -> Option<(usize, Lender)> {
    slices
        .iter()
        .enumerate()
        .find_map(|(index, slice)| Some((index, Lender::of(slice).filter(Lender::is_hot)?)))
}

/// Tells their chunks that the first `copied` bytes of `slices` were copied.
fn count_copied(slices: &[IoSlice<'_>], mut copied: usize) {
    for slice in slices {
        let len = copied.min(slice.len());
        if let Some(lender) = Lender::of(slice) {
            lender.count_copied(len);
        }
        copied -= len;
    }
}

impl Borrow<TcpStream> for ZeroCopy {
    fn borrow(&self) -> &TcpStream {
        &self.tcp
    }
}

impl AsyncWrite for ZeroCopy {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut cold = slices;
        if self.may_lend
            && let Some((index, lender)) = first_hot(slices)
        {
            if slices[..index].iter().any(|slice| !slice.is_empty()) {
                cold = &slices[..index];
            } else if let Some(sent) = ready!(self.poll_lend(context, &slices[index], &lender))? {
                return Poll::Ready(Ok(sent));
            } else {
                self.may_lend = false;
            }
        }
        let copied = ready!(self.poll_copy(context, cold, cold.len() < slices.len()))?;
        count_copied(cold, copied);
        Poll::Ready(Ok(copied))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}

impl AsyncRead for ZeroCopy {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use fabric_store::Buffer;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const LEN: usize = 1 << 20;

    async fn connect() -> (TcpStream, ZeroCopy) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, ZeroCopy::new(listener.accept().await.unwrap().0))
    }

    fn hot_chunk(byte: u8, len: usize) -> Bytes {
        let mut buffer = Buffer::with_len(len);
        buffer.as_mut().fill(byte);
        let chunk = buffer.freeze();
        Lender::of(&chunk).unwrap().count_copied(100 * len);
        chunk
    }

    #[test]
    fn the_pipes_of_many_threads_fit_the_limit_of_a_user() {
        assert_eq!(pipe_bytes(2), MAX_PIPE_BYTES);
        for threads in [33, 64, 96, 384] {
            assert!(threads * pipe_bytes(threads) <= ALL_PIPES_BYTES, "{threads} threads");
        }
    }

    #[tokio::test]
    async fn a_stalled_reader_gets_its_bytes_after_their_memory_was_reused() {
        for len in [64 << 10, 100_000, 900 << 10, LEN] {
            let (mut client, mut server) = connect().await;
            let chunk = hot_chunk(1, len);
            let slices = [IoSlice::new(b"head"), IoSlice::new(&chunk)];
            assert_eq!(
                server.write_vectored(&slices).await.unwrap(),
                4,
                "the chunk is not copied with its head"
            );
            let sent = server.write(&chunk).await.unwrap();
            assert!(server.may_lend);
            drop(chunk);
            let _successors = Vec::from_iter((0..8).map(|_| hot_chunk(2, len)));

            let mut bytes = vec![0; 4 + sent];
            client.read_exact(&mut bytes).await.unwrap();
            assert!(bytes.strip_prefix(b"head").unwrap().iter().all(|byte| *byte == 1), "{len} bytes");
        }
    }

    /// Each chunk is dropped while a socket still holds its pages, and the sockets take turns at the one pipe.
    #[tokio::test]
    async fn slow_readers_get_the_bytes_of_chunks_that_were_evicted() {
        let read = async |first: u8| {
            let (mut client, mut server) = connect().await;
            let send = async {
                for byte in first..first + 20 {
                    server.write_all(&hot_chunk(byte, LEN)).await.unwrap();
                }
                assert!(server.may_lend);
            };
            let receive = async {
                let mut bytes = vec![0; LEN];
                for byte in first..first + 20 {
                    client.read_exact(&mut bytes).await.unwrap();
                    assert!(bytes.iter().all(|read| *read == byte), "chunk {byte} has changed");
                }
            };
            tokio::join!(send, receive);
        };
        tokio::join!(read(0), read(100));
    }
}
