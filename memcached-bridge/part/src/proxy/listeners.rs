//! Where threads accept clients: each has a listener of its own for each frontend, or shares that of a Unix socket.

use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fabric_switch::intercept::Service;
use memcached_proxy::FrontendId;
use nix::sys::socket::{setsockopt, sockopt};
use node_part::listen::{self, Address, Backlog, ListenError, SocketFile, is_own_port, open_shared};

use super::Serving;
use crate::config::Frontend;
use crate::keepalive;

/// An upper bound for the number of connections in a listener's backlog.
const MAX_BACKLOG: usize = 2048;

/// Where a thread accepts a frontend's clients.
pub(super) enum Listener {
    /// At a port, which the system divides among the threads.
    Tcp(TcpListener),
    /// At a Unix socket. All threads wait there, and the first one gets the client.
    Unix(UnixListener),
    /// At the address of a server. The threads take turns.
    Intercepted(Arc<Backlog>),
    /// Where it accepted those of the frontend at this index in the generation before.
    Kept(usize),
}

/// The place where a frontend listens.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) address: Address,
    /// The file of a Unix socket, which is removed when no generation listens there any more.
    pub(super) file: Option<Arc<SocketFile>>,
}

/// Opens a listener for each thread on the same address, or keeps those that are there already. `key` names the key of the
/// configuration.
pub(super) fn open(
    frontend: &Frontend,
    key: &'static str,
    before: &Serving,
    listeners: &mut [Vec<Listener>],
) -> Result<Place, ListenError> {
    // Several frontends may have port 0, and each keeps its own listener.
    let is_taken = |index| {
        listeners.iter().flatten().any(|listener| matches!(listener, Listener::Kept(kept) if *kept == index))
    };
    let kept = (0..before.frontends.len())
        .find(|index| before.frontends[*index].config.listen == frontend.listen && !is_taken(*index));
    if let Some(index) = kept.filter(|_| frontend.intercepts().is_none()) {
        let place = before.frontends[index].place.clone();
        if let Some(file) = &place.file {
            file.allow(frontend.socket_mode).map_err(|error| unix_error(file.path(), key, error))?;
        }
        listeners.iter_mut().for_each(|listeners| listeners.push(Listener::Kept(index)));
        return Ok(place);
    }
    let mut address = match &frontend.listen {
        Address::Tcp(address) => *address,
        Address::Unix(path) => return open_unix(path, frontend.socket_mode, key, listeners),
        // `intercept` adds its listeners.
        Address::Intercepted(_) => return Ok(Place { address: frontend.listen.clone(), file: None }),
    };
    for (thread, listeners) in listeners.iter_mut().enumerate() {
        let failed = |source| ListenError::new("a pool", address, "tcp", key, source);
        let shares = thread > 0 || is_own_port(address.port());
        let listener = open_shared(address, shares).map_err(failed)?;
        // Port 0 is any: the first listener says which.
        address = listener.local_addr().map_err(failed)?;
        listeners.push(Listener::Tcp(listener));
    }
    Ok(Place { address: address.into(), file: None })
}

/// Adds the listeners of the intercepted frontends. This takes effect at once, so it follows all steps that can fail.
pub(super) fn intercept(serving: &Serving, listeners: &mut [Vec<Listener>]) {
    for (index, frontend) in serving.frontends.iter().enumerate() {
        let (Some(server), FrontendId::Pool(pool)) = (frontend.config.intercepts(), frontend.id) else {
            continue;
        };
        let pool = Arc::clone(&serving.pools[usize::from(pool)].shared);
        let backlog = serving.interceptor.listen(Service {
            owner: format!("pool {}", frontend.name.split('@').next().unwrap_or_default()),
            server: server.to_owned(),
            clients: frontend.allowed.clone(),
            why_down: Some(Arc::new(move || pool.health().why_down(0).map(|why| why.to_string()))),
            understands: None,
        });
        listeners
            .iter_mut()
            .for_each(|listeners| listeners.insert(index, Listener::Intercepted(Arc::clone(&backlog))));
    }
}

fn open_unix(
    path: &Path,
    mode: u32,
    key: &'static str,
    listeners: &mut [Vec<Listener>],
) -> Result<Place, ListenError> {
    let failed = |source| unix_error(path, key, source);
    let (listener, file) = SocketFile::listen(path, mode).map_err(failed)?;
    if let Some((first, others)) = listeners.split_first_mut() {
        for listeners in others {
            listeners.push(Listener::Unix(listener.try_clone().map_err(failed)?));
        }
        // An upgrade finds the listener by its original descriptor.
        first.push(Listener::Unix(listener));
    }
    Ok(Place { address: Address::Unix(path.to_owned()), file: Some(Arc::new(file)) })
}

fn unix_error(path: &Path, key: &str, source: io::Error) -> ListenError {
    ListenError::unix("a pool", path, key, source)
}

impl Listener {
    /// Registers the listener with the thread's runtime. `before` are the listeners of the generation before.
    pub(super) fn register(self, before: &[Rc<listen::Listener>]) -> io::Result<Rc<listen::Listener>> {
        let listener = match self {
            Listener::Tcp(listener) => listen::Listener::Tcp(tokio::net::TcpListener::from_std(listener)?),
            Listener::Unix(listener) => listen::Listener::Unix(tokio::net::UnixListener::from_std(listener)?),
            Listener::Intercepted(backlog) => listen::Listener::Intercepted(backlog),
            Listener::Kept(index) => return Ok(Rc::clone(&before[index])),
        };
        Ok(Rc::new(listener))
    }
}

/// Gives client connections `TCP_NODELAY` and keep-alive. A connection inherits both from a TCP listener, which saves six system calls.
pub(super) struct SocketOptions {
    stall: Duration,
    /// The number of connections that may be older than the listener's options. `None` if the listener passes no options on.
    older_connections: Option<usize>,
}

impl SocketOptions {
    /// Sets the options on `listener`, if it is a TCP socket. `stall` is the silence after which a client is probed.
    pub(super) fn new(listener: &listen::Listener, stall: Duration) -> Self {
        let is_inherited = match listener {
            listen::Listener::Tcp(listener) => {
                setsockopt(listener, sockopt::TcpNoDelay, &true).is_ok()
                    && keepalive::enable_for_listener(listener, stall).is_ok()
            }
            listen::Listener::Unix(_) | listen::Listener::Intercepted(_) => false,
        };
        Self { stall, older_connections: is_inherited.then_some(MAX_BACKLOG) }
    }

    /// Sets the options on the next accepted connection, unless it has certainly inherited them.
    pub(super) fn apply(&mut self, tcp: &tokio::net::TcpStream) {
        match &mut self.older_connections {
            Some(0) => return,
            Some(count) => *count -= 1,
            None => {}
        }
        // Replies are written whole, so Nagle's algorithm would only delay them.
        _ = tcp.set_nodelay(true);
        _ = keepalive::enable(tcp, self.stall);
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;
    use tokio::net::TcpStream;

    use super::*;

    /// Returns `TCP_NODELAY`, `SO_KEEPALIVE`, and the seconds before the first probe and between probes.
    fn options_of(tcp: &TcpStream) -> (bool, bool, u32, u32) {
        (
            tcp.nodelay().unwrap(),
            getsockopt(tcp, sockopt::KeepAlive).unwrap(),
            getsockopt(tcp, sockopt::TcpKeepIdle).unwrap(),
            getsockopt(tcp, sockopt::TcpKeepInterval).unwrap(),
        )
    }

    #[tokio::test]
    async fn connections_have_the_options_whether_they_came_before_or_after_them() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let listener = listen::Listener::Tcp(listener);
        let _early = TcpStream::connect(address).await.unwrap();
        let mut options = SocketOptions::new(&listener, Duration::from_secs(3));
        let (early, ..) = listener.accept().await;
        options.apply(&early);
        assert_eq!(options_of(&early), (true, true, 3, 1));

        // A reload may lengthen the times.
        SocketOptions::new(&listener, Duration::from_secs(6));
        let _late = TcpStream::connect(address).await.unwrap();
        assert_eq!(options_of(&listener.accept().await.0), (true, true, 6, 2));
    }
}
