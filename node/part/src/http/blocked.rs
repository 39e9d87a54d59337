//! Reports whether output waits for a full socket. Such output is still in the buffers of hyper or TLS, and is lost with them.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use tokio::io::AsyncWrite;

/// A writer that sets `is_blocked` while its latest operation is pending.
pub(super) struct WatchedWriter<'a, W> {
    pub(super) writer: W,
    pub(super) is_blocked: &'a AtomicBool,
}

impl<W: Unpin> WatchedWriter<'_, W> {
    fn watch<T>(&mut self, operation: impl FnOnce(Pin<&mut W>) -> Poll<T>) -> Poll<T> {
        let poll = operation(Pin::new(&mut self.writer));
        self.is_blocked.store(poll.is_pending(), Relaxed);
        poll
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for WatchedWriter<'_, W> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().watch(|writer| writer.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().watch(|writer| writer.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.writer.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().watch(|writer| writer.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().watch(|writer| writer.poll_shutdown(context))
    }
}
