//! Connections that another part has accepted: those that the switch has intercepted.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc, oneshot};

/// A connection that belongs to no runtime yet, and its client.
pub type Accepted = (std::net::TcpStream, SocketAddr, InUse);

/// Must be kept while an accepted connection is used. An intercepted connection has a second descriptor, and ends when this is dropped.
#[derive(Debug, Default)]
pub struct InUse {
    _until: Option<oneshot::Sender<()>>,
}

impl InUse {
    /// Returns a guard, and a future that ends when the guard is dropped.
    pub fn new() -> (Self, impl Future<Output = ()>) {
        let (until, dropped) = oneshot::channel();
        (Self { _until: Some(until) }, async { _ = dropped.await })
    }
}

/// A queue of accepted connections. Threads that share it take turns.
#[derive(Debug)]
pub struct Backlog(Mutex<mpsc::Receiver<Accepted>>);

impl Backlog {
    /// Returns a queue and its sender, which waits while the queue is full. The queue closes when its last holder drops it.
    pub fn new() -> (mpsc::Sender<Accepted>, Arc<Self>) {
        let (sender, receiver) = mpsc::channel(super::BACKLOG as usize);
        (sender, Arc::new(Self(Mutex::new(receiver))))
    }

    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr, InUse)> {
        let Some((stream, client, in_use)) = self.0.lock().await.recv().await else {
            return std::future::pending().await;
        };
        Ok((TcpStream::from_std(stream)?, client, in_use))
    }
}
