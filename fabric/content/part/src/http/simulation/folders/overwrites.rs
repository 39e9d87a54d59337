//! Files are overwritten past the reader's node, or through a node that restarts afterwards.

use std::sync::Arc;

use axum::http::{Method, StatusCode};
use tokio::time::sleep;

use super::{Call, Connection, FOLDERS, KEYS, Login, ONE_KEY, send};
use crate::http::simulation::fleet::Fleet;
use crate::http::simulation::object_store::ObjectStore;
use crate::http::simulation::{POOLED, SECOND, with_keys};

const FILES: usize = 8;

/// A folder of files, and the login with which all clients use it.
struct Checkpoint<'a> {
    fleet: &'a Fleet,
    store: Arc<ObjectStore>,
    login: Login,
}

fn paths() -> impl Iterator<Item = String> {
    (0..FILES).map(|number| format!("{}{number}", FOLDERS[0]))
}

impl<'a> Checkpoint<'a> {
    async fn new(fleet: &'a Fleet, login: Login) -> Self {
        let store = Arc::<ObjectStore>::default();
        fleet.server.become_store(Arc::clone(&store));
        store.0.lock().rights.insert((0, FOLDERS[0]));
        store.0.lock().is_public = login == Login::Anonymous;
        (0..FILES).for_each(|number| store.0.lock().add(FOLDERS[0], &number.to_string(), 5000, None));
        sleep(SECOND).await;
        Self { fleet, store, login }
    }

    async fn list(&self, node: usize) {
        send(self.fleet, &self.store, Call { login: self.login, ..Connection::open(node).list() }).await;
    }

    /// Reads each file on one connection, and checks that it is current. Returns the number of requests at the store.
    async fn load(&self, node: usize, methods: &[Method]) -> usize {
        let connection = Connection::open(node);
        let mut requests = 0;
        for path in paths() {
            for method in methods {
                let call = Call { method: method.clone(), login: self.login, ..connection.get(&path) };
                let read = send(self.fleet, &self.store, call).await;
                assert_eq!(read.version, read.object.map(|object| object.file.version), "{:?}", read.call);
                requests += self.store.0.lock().log.get(&read.id).map_or(0, Vec::len);
            }
        }
        sleep(SECOND).await;
        requests
    }
}

/// Runs a story with private files and each set of keys, and with public files in `immutable_paths`.
fn with_checkpoints(story: impl AsyncFn(Checkpoint<'_>)) {
    for (keys, login) in [(ONE_KEY, Login::Signed), (KEYS, Login::Signed), (KEYS, Login::Anonymous)] {
        for placement in ["", POOLED] {
            with_keys(&format!("{keys}\n{placement}"), async |fleet, _| {
                story(Checkpoint::new(fleet, login).await).await
            });
        }
    }
}

#[test]
fn a_reader_that_lists_gets_an_overwritten_checkpoint_and_then_hits() {
    with_checkpoints(async |checkpoint| {
        checkpoint.load(0, &[Method::GET]).await;
        paths().for_each(|path| checkpoint.store.0.lock().change(&path, false));
        // Node 3 has no copy, and its peer has the old one.
        for node in [3, 0, 5] {
            checkpoint.list(node).await;
            checkpoint.load(node, &[Method::HEAD, Method::GET]).await;
            assert!(checkpoint.load(node, &[Method::GET, Method::HEAD]).await <= 1);
        }
        checkpoint.list(2).await;
        checkpoint.load(2, &[Method::GET]).await;
    });
}

#[test]
fn a_restarted_node_takes_no_version_from_a_peer_that_it_has_overwritten() {
    with_checkpoints(async |checkpoint| {
        let Checkpoint { fleet, store, .. } = &checkpoint;
        checkpoint.load(0, &[Method::GET]).await;
        for path in paths() {
            send(fleet, store, Call { method: Method::PUT, ..Connection::open(3).get(&path) }).await;
        }
        fleet.restart(3);
        sleep(SECOND).await;
        checkpoint.load(3, &[Method::HEAD, Method::GET]).await;
    });
}

#[test]
fn a_file_that_the_next_list_lacks_is_no_hit() {
    with_checkpoints(async |checkpoint| {
        let Checkpoint { fleet, store, login } = &checkpoint;
        checkpoint.list(0).await;
        checkpoint.load(0, &[Method::GET]).await;
        paths().skip(1).for_each(|path| store.0.lock().change(&path, true));
        checkpoint.list(0).await;
        for path in paths().skip(1) {
            let connection = Connection::open(0);
            let get = |path| send(fleet, store, Call { login: *login, ..connection.get(path) });
            let remaining = paths().next().unwrap();
            assert_eq!(
                [get(&remaining).await.status, get(&path).await.status],
                [StatusCode::OK, StatusCode::NOT_FOUND]
            );
        }
    });
}

#[test]
fn a_write_counts_from_the_end_of_its_response() {
    with_checkpoints(async |checkpoint| {
        let Checkpoint { fleet, store, .. } = &checkpoint;
        let path = paths().last().unwrap();
        let header = Some(("x-amz-copy-source", "/lake/new"));
        let copy = send(fleet, store, Call { method: Method::PUT, header, ..Connection::open(0).get(&path) });
        let read_meanwhile = async {
            sleep(SECOND).await;
            checkpoint.list(0).await;
            checkpoint.load(0, &[Method::GET]).await;
        };
        tokio::join!(copy, read_meanwhile);
        checkpoint.load(0, &[Method::GET]).await;
    });
}
