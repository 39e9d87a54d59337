//! Origins that count the bytes that they send: a server whose replies the test writes, and a meter in front of a real server.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;

use cluster_tests::loopback::free_address;
use cluster_tests::rack::Process;
use nix::sys::socket::{setsockopt, sockopt};

use crate::client::Shell;
use crate::support::{DEADLINE, wait};

/// A switch that a test shares with its origin.
#[derive(Clone, Copy)]
pub(crate) struct Flag(&'static AtomicBool);

impl Flag {
    pub(crate) fn new() -> Self {
        Self(Box::leak(Box::default()))
    }

    pub(crate) fn set(self) {
        self.0.store(true, SeqCst);
    }

    pub(crate) fn is_set(self) -> bool {
        self.0.load(SeqCst)
    }
}

pub(crate) struct Origin {
    pub(crate) address: SocketAddrV4,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    sent: AtomicUsize,
    is_away: AtomicBool,
    has_small_buffers: AtomicBool,
    connections: Mutex<Vec<TcpStream>>,
    requests: Mutex<Vec<Request>>,
}

impl Origin {
    /// Starts a server that answers each request with `answer`.
    pub(crate) fn start(answer: impl Fn(&Request) -> Reply + Send + Sync + 'static) -> Self {
        Self::listen(move |connection| {
            let mut reader = BufReader::new(connection.stream.try_clone()?);
            while let Some(request) = Request::read(&mut reader) {
                connection.state.requests.lock().unwrap().push(request.clone());
                answer(&request).write(&request, connection)?;
            }
            Ok(())
        })
    }

    /// Starts a meter that passes its connections on to `server`.
    pub(crate) fn before(server: SocketAddrV4) -> Self {
        Self::listen(move |connection| {
            let mut replies = TcpStream::connect(server)?;
            let (mut from, mut to) = (connection.stream.try_clone()?, replies.try_clone()?);
            thread::spawn(move || {
                _ = io::copy(&mut from, &mut to);
                to.shutdown(Shutdown::Write)
            });
            io::copy(&mut replies, connection).map(drop)
        })
    }

    fn listen(serve: impl Fn(&mut Connection) -> io::Result<()> + Send + Sync + 'static) -> Self {
        let origin = Self { address: free_address().unwrap(), state: Arc::default() };
        let listener = TcpListener::bind(origin.address).unwrap();
        let (state, serve) = (Arc::clone(&origin.state), Arc::new(serve));
        thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !state.is_away.load(SeqCst)) {
                stream.set_nodelay(true).unwrap();
                if state.has_small_buffers.load(SeqCst) {
                    setsockopt(&stream, sockopt::SndBuf, &(64 << 10)).unwrap();
                }
                state.connections.lock().unwrap().push(stream.try_clone().unwrap());
                let (mut connection, serve) =
                    (Connection { stream, state: Arc::clone(&state) }, Arc::clone(&serve));
                thread::spawn(move || {
                    _ = serve(&mut connection);
                    connection.stream.shutdown(Shutdown::Both)
                });
            }
        });
        origin
    }

    /// The `[[origin]]` section for this server, with `more` lines.
    pub(crate) fn section(&self, name: &str, more: &str) -> String {
        format!("[[origin]]\nname = '{name}'\nurl = 'http://{}/'\n{more}\n", self.address)
    }

    /// The bytes that were sent, with headers and with replies that nobody read.
    pub(crate) fn sent(&self) -> usize {
        self.state.sent.load(SeqCst)
    }

    /// Lets at most 128 KiB of [`sent`](Self::sent) wait in the socket of each later connection.
    pub(crate) fn use_small_buffers(&self) {
        self.state.has_small_buffers.store(true, SeqCst);
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.state.requests.lock().unwrap().clone()
    }

    /// Closes the port and all connections.
    pub(crate) fn leave(&self) {
        self.state.is_away.store(true, SeqCst);
        wait("the end of the origin", || TcpStream::connect(self.address).err());
        self.state
            .connections
            .lock()
            .unwrap()
            .drain(..)
            .for_each(|stream| _ = stream.shutdown(Shutdown::Both));
    }
}

/// Starts a real server, and waits until it accepts connections at `address`.
pub(crate) fn start_server(shell: &Shell, address: SocketAddrV4, command: &str) -> Process {
    let mut command = shell.command(&format!("exec {command}"));
    let mut server =
        Process::start(&format!("server-{}", address.port()), &shell.home, &mut command).unwrap();
    server.wait_ready("a connection", 3 * DEADLINE, |_| TcpStream::connect(address).is_ok()).unwrap();
    server
}

struct Connection {
    stream: TcpStream,
    state: Arc<State>,
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Bytes count before they leave, so that no reader is ahead of the count.
        let piece = &bytes[..bytes.len().min(16 << 10)];
        self.state.sent.fetch_add(piece.len(), SeqCst);
        self.stream.write_all(piece).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) method: String,
    /// The path with the query.
    pub(crate) target: String,
    /// The header lines as they came.
    pub(crate) lines: Vec<String>,
    headers: HashMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Request {
    fn read(reader: &mut impl BufRead) -> Option<Self> {
        let mut lines = reader.lines().map_while(Result::ok);
        let first = lines.next()?;
        let mut words = first.split(' ').map(str::to_owned);
        let field = |(name, value): (&str, &str)| (name.to_lowercase(), value.trim().to_owned());
        let lines: Vec<_> = lines.take_while(|line| line.contains(':')).collect();
        let headers = lines.iter().filter_map(|line| line.split_once(':').map(field)).collect();
        let mut request =
            Self { method: words.next()?, target: words.next()?, lines, headers, body: Vec::new() };
        request.body.resize(request.header("content-length").parse().unwrap_or(0), 0);
        reader.read_exact(&mut request.body).ok().map(|()| request)
    }

    /// The value of a header; empty if it is missing.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Answers as a web server does: with an `ETag`, conditions and ranges.
    pub(crate) fn file(&self, tag: &str, body: &[u8]) -> Reply {
        let tag = format!("\"{tag}\"");
        let differs = |name| !["", &tag, tag.trim_matches('"')].contains(&self.header(name));
        let reply = if differs("if-match") {
            Reply::new(412, "")
        } else if self.header("if-none-match") == tag {
            Reply::new(304, "").without("content-length")
        } else if differs("if-range") {
            Reply::new(200, body)
        } else {
            self.range(body)
        };
        reply.with("etag", tag)
    }

    /// Answers with the wanted range of `body`. The reply has no `ETag`, and ignores conditions.
    pub(crate) fn range(&self, body: &[u8]) -> Reply {
        let Some((first, last)) = self.header("range").trim_start_matches("bytes=").split_once('-') else {
            return Reply::new(200, body).with("accept-ranges", "bytes");
        };
        let (first, last) = (first.parse().unwrap(), last.parse().unwrap_or(usize::MAX).min(body.len() - 1));
        Reply::new(206, &body[first..=last])
            .with("content-range", format!("bytes {first}-{last}/{}", body.len()))
    }
}

pub(crate) struct Reply {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
    /// An offset in the body. The reply waits there for the flag, or ends if there is no flag.
    stop: Option<(usize, Option<Flag>)>,
}

impl Reply {
    pub(crate) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        let body = body.into();
        Self { status, headers: vec![("content-length", body.len().to_string())], body, stop: None }
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    pub(crate) fn without(mut self, name: &str) -> Self {
        self.headers.retain(|header| header.0 != name);
        self
    }

    /// Closes the connection after `length` bytes of a longer body.
    pub(crate) fn cut(self, length: usize) -> Self {
        Self { stop: Some((length, None)), ..self }
    }

    /// Pauses after `length` bytes of a longer body, until `release` is set.
    pub(crate) fn hold(self, length: usize, release: Flag) -> Self {
        Self { stop: Some((length, Some(release))), ..self }
    }

    fn write(&self, request: &Request, to: &mut Connection) -> io::Result<()> {
        let headers: String =
            self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        to.write_all(format!("HTTP/1.1 {} Reply\r\n{headers}\r\n", self.status).as_bytes())?;
        match self.stop {
            _ if request.method == "HEAD" => Ok(()),
            Some((offset, release)) if offset < self.body.len() => {
                to.write_all(&self.body[..offset])?;
                let release = release.ok_or(io::ErrorKind::ConnectionAborted)?;
                wait("the release of a reply", || release.is_set().then_some(()));
                to.write_all(&self.body[offset..])
            }
            _ => to.write_all(&self.body),
        }
    }
}
