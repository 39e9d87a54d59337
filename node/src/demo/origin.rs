//! The demo's origin: a web server with two files of random bytes. It counts the bytes of each file that it sends.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;

/// The file that the demo reads.
pub(super) const MODEL: &str = "model.bin";
/// The file that is left for the user.
pub(super) const DATASET: &str = "dataset.bin";
/// The length of the model, and of the data set.
pub(super) const MODEL_BYTES: usize = 16 << 20;
/// A connection takes a body in pieces of this size, and each counts when it is taken.
const PIECE_BYTES: usize = 64 << 10;
/// The files never change.
const ETAG: &str = "\"1\"";

struct File {
    name: &'static str,
    content: Bytes,
    bytes_sent: AtomicUsize,
}

type Files = Arc<[Arc<File>]>;

/// A running origin. It ends with its runtime.
pub(super) struct Origin {
    pub(super) address: SocketAddr,
    files: Files,
}

impl Origin {
    /// Serves the model and the data set on the loopback interface.
    pub(super) fn start() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        Self::serve(listener, &[(MODEL, MODEL_BYTES), (DATASET, MODEL_BYTES)])
    }

    /// Serves files with these names and lengths.
    pub(super) fn serve(listener: TcpListener, files: &[(&'static str, usize)]) -> io::Result<Self> {
        let random_file = |&(name, len): &(&'static str, usize)| {
            let mut content = vec![0; len];
            fastrand::Rng::new().fill(&mut content);
            Arc::new(File { name, content: content.into(), bytes_sent: AtomicUsize::new(0) })
        };
        let files: Files = files.iter().map(random_file).collect();
        let origin = Self { address: listener.local_addr()?, files: Arc::clone(&files) };
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let router = Router::new().route("/", get(counts)).route("/{name}", get(file)).with_state(files);
        tokio::spawn(axum::serve(listener, router).into_future());
        Ok(origin)
    }

    pub(super) fn content(&self, name: &str) -> Bytes {
        find(&self.files, name).map(|file| file.content.clone()).unwrap_or_default()
    }

    pub(super) fn bytes_sent(&self, name: &str) -> usize {
        find(&self.files, name).map_or(0, |file| file.bytes_sent.load(Ordering::SeqCst))
    }
}

fn find(files: &Files, name: &str) -> Option<Arc<File>> {
    files.iter().find(|file| file.name == name).cloned()
}

async fn counts(State(files): State<Files>) -> String {
    let line = |file: &Arc<File>| {
        let sent = file.bytes_sent.load(Ordering::SeqCst);
        format!(
            "{}: {sent} bytes sent, {:.2} times its size\n",
            file.name,
            sent as f64 / file.content.len() as f64
        )
    };
    files.iter().map(line).collect()
}

/// Sends a whole file, or confirms the client's version. Ignores `Range`, as a server may.
async fn file(State(files): State<Files>, Path(name): Path<String>, headers: HeaderMap) -> Response {
    let Some(file) = find(&files, &name) else {
        let names: Vec<&str> = files.iter().map(|file| file.name).collect();
        return (StatusCode::NOT_FOUND, format!("the origin has {}\n", names.join(" and "))).into_response();
    };
    if headers.get(header::IF_NONE_MATCH).is_some_and(|known| known == ETAG) {
        return (StatusCode::NOT_MODIFIED, [(header::ETAG, ETAG)]).into_response();
    }
    let len = file.content.len();
    let pieces = (0..len).step_by(PIECE_BYTES).map(move |start| {
        let piece = file.content.slice(start..len.min(start + PIECE_BYTES));
        file.bytes_sent.fetch_add(piece.len(), Ordering::SeqCst);
        Ok::<_, !>(piece)
    });
    let headers = [(header::ETAG, ETAG.to_owned()), (header::CONTENT_LENGTH, len.to_string())];
    (headers, Body::from_stream(futures_util::stream::iter(pieces))).into_response()
}
