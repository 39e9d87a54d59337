//! Publishes this node's pools in the directory, and gives each agreement the nodes of its pool.
//!
//! A *session* lasts while the node's registration is renewed in time, in one directory. It begins with a list of nodes that is read after the node's own
//! names are published. So of two nodes that join a pool, at least one knows the other.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use memcached_bridge::coherence::agreement::{Uncounted, View, is_registered};
use naming::{Digest, Name};
use naming_directory::catalog::Change;
use naming_directory_client::client::Copy;
use naming_directory_client::watch::Seen;
use naming_directory_part::{Directory, Nodes, Registration};
use naming_directory_transport::wire::Freshness;
use node_part::BoxError;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Neighbours;
use super::roster::{self, Roster, Served};

/// How long the watches may take to catch up with a listing, and the pause before the next attempt.
const CATCH_UP: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(200);

/// The state that outlasts a session.
struct Follower<'a> {
    neighbours: &'a Neighbours,
    directory: &'a Directory,
    nodes: watch::Receiver<Nodes>,
    roster: watch::Receiver<Roster>,
    /// The prefix that `roster` follows. A node without pools follows only its own names.
    watched: Option<Name>,
    /// Whether the node's previous run has stopped in order. `None` until the directory has told.
    follows_stop: Option<bool>,
}

/// Runs one session after the other, until the directory ends.
pub(super) async fn keep(neighbours: &Neighbours, directory: &Directory) {
    let (nodes, roster) = (directory.nodes(), watch::channel(Roster::default()).1);
    let mut follower = Follower { neighbours, directory, nodes, roster, watched: None, follows_stop: None };
    let (mut registrations, mut followed) = (directory.registration(), None);
    for session in 0.. {
        let valid = registrations.wait_for(|latest| latest.as_ref().is_some_and(is_valid)).await;
        let Some(registration) = valid.ok().and_then(|valid| *valid) else { return };
        if std::mem::replace(&mut followed, registration.directory) != followed {
            // The roster may still have the names of the old directory, where epochs meant something else.
            follower.watched = None;
        }
        follower.run(session, registration, &mut registrations).await;
    }
}

fn is_valid(registration: &Registration) -> bool {
    is_registered(registration.until.saturating_duration_since(Instant::now()))
}

/// Publishes names of this node. Returns whether the directory has taken all of them: it may be full.
pub(super) async fn publish(directory: &Directory, epoch: u64, names: Vec<Name>) -> Result<bool, BoxError> {
    let copy = |name: Name| Copy { digest: Digest::of(name.as_bytes()), name, length: 0 };
    let copies = names.into_iter().map(copy).collect();
    Ok(directory.client().publish(directory.node(), epoch, copies).await?.refusals.is_empty())
}

impl Follower<'_> {
    /// Returns when the registration has lapsed.
    async fn run(
        &mut self,
        session: u64,
        mut registration: Registration,
        registrations: &mut watch::Receiver<Option<Registration>>,
    ) {
        let (node, epoch) = (self.directory.node(), registration.epoch);
        let mut joined: Option<Served> = None;
        loop {
            let pools = self.neighbours.served();
            let names = roster::serving(node, epoch, &pools);
            let mut has_failed = false;
            if joined.as_ref() != Some(&pools) || !has_all(&self.roster.borrow(), self.directory, &names) {
                match self.join(epoch, names, !pools.is_empty()).await {
                    Ok(()) => joined = Some(pools),
                    Err(error) => {
                        tracing::debug!(%error, "the node's pools are not published yet");
                        has_failed = true;
                    }
                }
            }
            // A renewal belongs to this session only if it has come before the end of the previous one.
            let latest = *registrations.borrow_and_update();
            let is_same =
                |latest: &Registration| (latest.directory, latest.epoch) == (registration.directory, epoch);
            match latest.filter(|latest| is_same(latest) && is_valid(&registration)) {
                Some(latest) => registration = latest,
                None => return,
            }
            let is_new = Instant::now() < registration.exclusive_from;
            joined.iter().for_each(|joined| self.set_views(joined, session, registration));
            tokio::select! {
                Ok(()) = registrations.changed() => {}
                Ok(()) = self.nodes.changed() => {}
                Ok(()) = self.roster.changed() => {}
                () = self.neighbours.changed.notified() => {}
                () = sleep_until(registration.exclusive_from), if is_new => {}
                () = sleep(PAUSE), if has_failed => {}
            }
        }
    }

    /// Publishes the node's names, and waits until the watches have all nodes that joined earlier.
    ///
    /// A node whose names are refused joins too, because it then counts as a member of all pools. It tries again with each renewal.
    async fn join(&mut self, epoch: u64, names: Vec<Name>, has_pools: bool) -> Result<(), BoxError> {
        let (directory, client, node) = (self.directory, self.directory.client(), self.directory.node());
        let prefix = roster::prefix((!has_pools).then_some(node));
        if self.watched.as_ref() != Some(&prefix) {
            let (sender, receiver) = watch::channel(Roster::default());
            let seen = move |seen: Seen| {
                sender.send_if_modified(|roster| roster.apply(&seen));
                !sender.is_closed()
            };
            client.watch(prefix.clone(), seen).await?;
            self.follows_stop.get_or_insert_with(|| receiver.borrow().follows_stop(node, epoch));
            (self.roster, self.watched) = (receiver, Some(prefix.clone()));
        }
        let is_published = publish(directory, epoch, names.clone()).await?;
        let (registered, listed) =
            tokio::try_join!(client.nodes(), client.list(prefix.as_name(), Freshness::Linearizable))?;
        let listed = Roster::of(&listed.0);
        let kept = [&names[..], &roster::stopped(node, epoch)].concat();
        let outdated: Vec<Name> =
            listed.names_of(node).filter(|name| !kept.contains(name)).cloned().collect();
        if !outdated.is_empty() {
            client.withdraw(node, outdated).await?;
            if !is_published {
                return Err("the directory refused a name before the node's old names were withdrawn".into());
            }
        }
        self.neighbours.note_publication(is_published);
        let live = registered.into_iter().filter_map(|event| match event.change {
            Change::NodeUp { location, epoch } if has_pools => Some((location.node, epoch)),
            _ => None,
        });
        let live: Vec<_> = live.collect();
        let has_nodes = |nodes: &Nodes| {
            live.iter().all(|(node, epoch)| {
                nodes.get(node).is_some_and(|known| known.lives && known.epoch >= *epoch)
            })
        };
        let has_names = |roster: &Roster| {
            (!is_published || has_all(roster, directory, &names))
                && live.iter().all(|(node, epoch)| roster.covers(&listed, *node, *epoch))
        };
        timeout(CATCH_UP, self.nodes.wait_for(has_nodes)).await?.map(drop)?;
        timeout(CATCH_UP, self.roster.wait_for(has_names)).await?.map(drop)?;
        Ok(())
    }

    fn set_views(
        &mut self,
        joined: &Served,
        session: u64,
        Registration { epoch, until, exclusive_from, .. }: Registration,
    ) {
        let (nodes, roster) = (self.nodes.borrow_and_update(), self.roster.borrow_and_update());
        let (this, follows_stop) = (self.directory.node(), self.follows_stop == Some(true));
        self.neighbours.each(|pool, is_replacement, agreement, now, out| {
            if !joined.contains_key(pool) {
                return false;
            }
            let mut view = View {
                session,
                epoch,
                follows_stop: follows_stop && !is_replacement,
                ..roster.view(pool, this, joined, &nodes)
            };
            if Instant::now() < exclusive_from {
                view.blind_spot = Some(Uncounted::NewDirectory);
            }
            // The last packets of a node that has stopped are no unknown writes.
            let others = view.peers.keys().chain(view.stopped.keys()).filter(|node| **node != this);
            let addresses = others.filter_map(|node| nodes.get(node)).flat_map(|node| &node.addresses);
            agreement.set_addresses(addresses.filter_map(|address| ipv4(address.ip())));
            // `now` was read first, so a pause in between makes the registration shorter.
            agreement.set_view(view, now + until.saturating_duration_since(Instant::now()), now, out)
        });
    }
}

fn has_all(roster: &Roster, directory: &Directory, names: &[Name]) -> bool {
    names.iter().all(|name| roster.names_of(directory.node()).any(|known| known == name))
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address.to_canonical() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}
