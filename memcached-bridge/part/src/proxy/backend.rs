//! Connections to servers.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use memcached_bridge::login::Login;
use memcached_bridge::protocol::Protocol;
use memcached_proxy::{BackendId, LoginRefusal, ServerId};
use nix::sys::socket::{setsockopt, sockopt};
use node_part::listen::{connect_unix, unix_path};
use node_part::tls::Stream;
use socket2::SockRef;
use tokio::io::ReadBuf;
use tokio::net::{TcpStream, lookup_host};
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::OpenPool;
use super::sockets::{Connection, Socket};
use super::thread::Shell;
use super::user_timeout::UserTimeout;
use crate::config::Server;
use crate::exchange;

/// Reads of one connection before others have their turn.
const READS: usize = 4;
/// Seconds after which the system asks a silent server whether the connection still exists, and between two such questions.
const SILENCE_S: u32 = 10;
/// Maximum number of bytes that wait unsent in a socket. The wait for a reply begins when the socket has taken the whole request, and by
/// default a socket takes megabytes, which a slow link needs seconds for.
const UNSENT_BYTES: u32 = 32 << 10;

/// Begins to connect to `server`.
pub(super) fn connect(shell: &Rc<Shell>, id: BackendId, server: ServerId) {
    let pool = &shell.pool(server.pool).config;
    let server_config = pool.servers[usize::from(server.server)].clone();
    let task = spawn_local(serve(Rc::clone(shell), id, server.pool, server_config)).abort_handle();
    shell.sockets.borrow_mut().backends.insert(id, Connection::new(task, None, None));
}

async fn serve(shell: Rc<Shell>, id: BackendId, pool: u16, server: Server) {
    match reach(&shell, id, pool, &server).await {
        Ok(mut stream) => {
            if let Err(refusal) = log_in(&shell, id, pool, &mut stream).await {
                let mut proxy = shell.proxy.borrow_mut();
                let mut sockets = shell.sockets.borrow_mut();
                proxy.backend_refused(id, &refusal, shell.now(), &mut *sockets);
                return shell.schedule_flush();
            }
            if let Err(error) = read(&shell, id, pool, stream).await {
                tracing::debug!(server = server.name, %error, "a connection to a server is lost");
            }
            shell.proxy.borrow_mut().backend_closed(id, shell.now(), &mut *shell.sockets.borrow_mut());
        }
        Err(why) => {
            let mut proxy = shell.proxy.borrow_mut();
            let mut sockets = shell.sockets.borrow_mut();
            proxy.backend_unreachable(id, &why, shell.now(), &mut *sockets);
        }
    }
    shell.schedule_flush();
}

/// A connection to a server, with TLS if the pool has it. Or why there is none.
async fn reach(shell: &Shell, id: BackendId, pool: u16, server: &Server) -> Result<Stream, String> {
    if server.is_awaited() {
        return Err("the list of servers has not arrived yet".to_owned());
    }
    let pool = shell.pool(pool);
    let address = server.address.as_deref().unwrap_or_default();
    begin_step(shell, id);
    let tcp = match unix_path(address) {
        Ok(Some(path)) => connect_unix(path).await.map_err(|error| plain(&error))?,
        _ => {
            let addresses = resolve(pool, address).await?;
            begin_step(shell, id);
            connect_tcp(&addresses).await.map_err(|error| plain(&error))?
        }
    };
    let Some(connector) = &pool.connector else { return Ok(Stream::Plain(tcp)) };
    begin_step(shell, id);
    // A list has the names of servers beside their addresses.
    let named = if pool.config.source.is_some() { &server.name } else { address };
    connector.connect(tcp, named).await.map_err(|error| {
        pool.server_handshakes_failed.fetch_add(1, Ordering::Relaxed);
        format!("the TLS handshake failed: {error}; see [pool.server_tls]")
    })
}

/// Logs in at the server, if the pool has a login, before anything else is sent. Or says why it is refused.
async fn log_in(shell: &Shell, id: BackendId, pool: u16, stream: &mut Stream) -> Result<(), LoginRefusal> {
    let pool = shell.pool(pool);
    let Some(login) = &pool.login else { return Ok(()) };
    let Some(protocol) = shell.proxy.borrow().backend_protocol(id) else { return Ok(()) };
    let name = match protocol {
        Protocol::Text => "text",
        Protocol::Binary => "binary",
    };
    let request = login.request(protocol);
    let reply = exchange::ask(stream, &request, |reply| Login::reply(protocol, reply));
    begin_step(shell, id);
    let why = match within(step_timeout(pool) / 2, reply).await {
        Some(Ok(reply)) => {
            return reply.map_err(|error| LoginRefusal {
                why: format!("{error}; see `server_password_file`"),
                is_of_protocol: false,
            });
        }
        Some(Err(error)) => plain(&error),
        None => "no answer in time".to_owned(),
    };
    Err(LoginRefusal {
        why: format!("does not accept a login over the {name} protocol: {why}"),
        is_of_protocol: true,
    })
}

/// Returns the timeout for one step of connecting. It is shorter than the proxy's `connect_timeout`, so that the error can name the step.
fn step_timeout(pool: &OpenPool) -> Duration {
    pool.config.tcp.as_ref().map_or(Duration::MAX, |tcp| tcp.connect_timeout.mul_f64(0.9))
}

/// Restarts the connect timeout, because the time that a busy thread needs to get from one step to the next is not the server's.
fn begin_step(shell: &Shell, id: BackendId) {
    shell.proxy.borrow_mut().backend_connecting(id, shell.now());
}

/// Like [`timeout`], but in two halves. If the thread stalls in the first half, the step still has the second.
async fn within<T>(limit: Duration, step: impl Future<Output = T>) -> Option<T> {
    let mut step = pin!(step);
    match timeout(limit / 2, &mut step).await {
        Ok(done) => Some(done),
        Err(_) => timeout(limit / 2, step).await.ok(),
    }
}

async fn resolve(pool: &OpenPool, address: &str) -> Result<Vec<SocketAddr>, String> {
    match within(step_timeout(pool), lookup_host(address)).await {
        Some(Ok(addresses)) => Ok(addresses.collect()),
        _ => Err("its name does not resolve".to_owned()),
    }
}

async fn connect_tcp(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let tcp = TcpStream::connect(addresses).await?;
    tcp.set_nodelay(true)?;
    SockRef::from(&tcp).set_tcp_notsent_lowat(UNSENT_BYTES)?;
    // Any close is a reset, also when the process dies. Otherwise the kernel would go on retransmitting writes that have failed.
    SockRef::from(&tcp).set_linger(Some(Duration::ZERO))?;
    keep_alive(&tcp)?;
    Ok(tcp)
}

/// Has the system find out that a server is gone that could not close its connections. Some of them only wait for what became of writes.
fn keep_alive(tcp: &TcpStream) -> nix::Result<()> {
    setsockopt(tcp, sockopt::KeepAlive, &true)?;
    setsockopt(tcp, sockopt::TcpKeepIdle, &SILENCE_S)?;
    setsockopt(tcp, sockopt::TcpKeepInterval, &SILENCE_S)?;
    setsockopt(tcp, sockopt::TcpKeepCount, &3)
}

/// What the system says of an error, without its number: "connection refused".
fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}

async fn read(shell: &Rc<Shell>, id: BackendId, pool: u16, stream: Stream) -> io::Result<()> {
    let user_timeout = shell.pool(pool).config.tcp.as_ref().map(|tcp| UserTimeout::new(tcp.reply_timeout));
    match shell.sockets.borrow_mut().backends.get_mut(id) {
        Some(connection) => connection.socket = Some(Socket::of_server(stream, user_timeout)),
        None => return Ok(()),
    }
    shell.proxy.borrow_mut().backend_connected(id, shell.now());
    shell.schedule_flush();
    poll_fn(|context| poll(shell, id, context)).await
}

/// Sends what had to wait, and reads what there is. Ready at the end of the connection.
fn poll(shell: &Shell, id: BackendId, context: &mut Context<'_>) -> Poll<io::Result<()>> {
    let unblocked = match shell.sockets.borrow_mut().backend(id) {
        Some(socket) => socket.poll_unblocked(context),
        None => return Poll::Ready(Ok(())),
    };
    if unblocked {
        shell.send_to_backend(id);
        shell.schedule_flush();
    }
    for _ in 0..READS {
        if !shell.proxy.borrow().backend_wants(id) {
            return Poll::Pending;
        }
        let mut input = shell.input.borrow_mut();
        let mut bytes = ReadBuf::new(&mut input);
        let mut sockets = shell.sockets.borrow_mut();
        let Some(socket) = sockets.backend(id) else { return Poll::Ready(Ok(())) };
        ready!(socket.poll_read(context, &mut bytes))?;
        if bytes.filled().is_empty() {
            return Poll::Ready(Ok(()));
        }
        let mut proxy = shell.proxy.borrow_mut();
        proxy.backend_received(id, bytes.filled(), shell.now(), &mut *sockets);
        shell.schedule_flush();
    }
    context.waker().wake_by_ref();
    Poll::Pending
}
