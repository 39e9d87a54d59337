//! Finds another machine that runs with this node's id and certificate, such as a copy of its disk image.
//!
//! Each process draws a random number at its start, and regularly sends it to another node, the *witness*. After a restart the witness
//! sees only the new number. If two numbers alternate for one node id, two machines run with that id.
//!
//! The directory could warn only one of the two machines, because it replies on the newest connection of a node id. The witness
//! replies on the connection of each request, and so reaches both.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fabric_quic::{Calls, IncomingCall, MAX_PEERS, Services};
use futures_util::future::join_all;
use naming::NodeId;
use naming_directory_transport::wire;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::diagnosis::{Cause, Fault};
use crate::Directory;

/// A [`Process`] as JSON, answered by the address of its clone or `null`. The number is part of the protocol between nodes.
const CLONES: Calls = Calls::new(40, "node-clones").max_bytes(1 << 10, 1 << 10).concurrent(256);
/// The pause between two calls of a process.
const PAUSE: Duration = Duration::from_secs(4);
/// How long a witness may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A witness forgets a process, and a process its clone, after this time without news. It covers one lost call.
const TTL: Duration = Duration::from_secs(13);
/// Maximum number of processes that a witness remembers for one id.
const MAX_PROCESSES: usize = 4;

/// One run of a node.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Process {
    number: u64,
    address: SocketAddr,
}

/// The times of the first and the last call of a process.
struct Sighting {
    process: Process,
    first: Instant,
    last: Instant,
}

/// The processes that have called recently, by their node's id.
#[derive(Default)]
struct Witness(BTreeMap<NodeId, Vec<Sighting>>);

impl Witness {
    /// Notes a call. Returns the address of another process of the node that has called since the caller's first call.
    fn note(&mut self, node: NodeId, process: Process, now: Instant) -> Option<SocketAddr> {
        if self.0.len() >= MAX_PEERS && !self.0.contains_key(&node) {
            self.0.pop_first();
        }
        let sightings = self.0.entry(node).or_default();
        sightings.retain(|seen| now - seen.last < TTL);
        let own = sightings.iter().position(|seen| seen.process.number == process.number);
        let first = own.map_or(now, |index| sightings.remove(index).first);
        let clone = sightings.iter().filter(|seen| seen.last > first).map(|seen| seen.process.address).min();
        sightings.truncate(MAX_PROCESSES - 1);
        sightings.push(Sighting { process, first, last: now });
        clone
    }

    async fn serve(mut self, mut calls: mpsc::Receiver<IncomingCall>) {
        while let Some(call) = calls.recv().await {
            let Ok(process) = serde_json::from_slice(call.request()) else { continue };
            let clone = self.note(call.from(), process, Instant::now());
            // The reply is far below the channel's limit.
            _ = call.reply(serde_json::json!(clone).to_string().into());
        }
    }
}

/// Makes the node a witness for others. Must be called on a tokio runtime.
pub(crate) fn serve_as_witness(services: &mut Services) {
    tokio::spawn(Witness::default().serve(services.calls(&CLONES)));
}

/// Calls witnesses for as long as the node runs.
pub(crate) async fn keep(directory: Arc<Directory>) {
    let (number, mut confirmed) = (RandomState::new().hash_one(()), Instant::now());
    loop {
        sleep(PAUSE).await;
        let calls = witnesses(&directory).into_iter().map(|witness| ask(&directory, witness, number));
        let fault = join_all(calls).await.into_iter().flatten().next();
        if fault.is_some() || confirmed.elapsed() > TTL {
            confirmed = Instant::now();
            directory.health.cloned.send_replace(fault);
        }
    }
}

/// Selects witnesses so that two clones have one in common. Clones with a lease know the same live nodes, and take the first one,
/// preferably a voter. A clone without a lease may have an outdated list, so it asks all its contacts.
fn witnesses(directory: &Directory) -> BTreeSet<NodeId> {
    let shard = directory.own_shard();
    let contacts = directory.health_contacts(shard.as_ref());
    if !directory.has_lease() {
        return contacts;
    }
    let members: BTreeSet<NodeId> = shard.iter().flat_map(wire::Shard::members).collect();
    let live = contacts.into_iter().filter(|node| directory.is_listed_as_live(*node));
    live.min_by_key(|node| !members.contains(node)).into_iter().collect()
}

/// Returns a fault if the witness knows a clone.
async fn ask(directory: &Directory, witness: NodeId, number: u64) -> Option<Fault> {
    let (endpoint, node) = (directory.endpoint()?, directory.node);
    let address = endpoint.source_address(witness);
    let request = serde_json::to_vec(&Process { number, address }).ok()?;
    let reply = endpoint.call(witness, &CLONES, request.into(), TIMEOUT).await.ok()?;
    let clone = serde_json::from_slice::<Option<SocketAddr>>(&reply).ok()??;
    Some(Cause::Cloned.fault(format!(
        "another machine has this node's identity: node {node} runs here at {address}, and also at {clone}; stop the \
         clone, delete its data folder and its configuration, and add it as a new node with `smartswitch join`, or with \
         a new `id` and certificate"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each digit is a call of the process with that number and port. Returns the port of each answer, or `-`.
    fn answers(calls: &str) -> String {
        let (mut witness, mut now) = (Witness::default(), Instant::now());
        let answer = |digit: u8| {
            now += PAUSE;
            let process = Process { number: digit.into(), address: ([10, 0, 0, 1], u16::from(digit)).into() };
            witness.note(NodeId::FIRST, process, now).map_or('-', |clone| char::from(clone.port() as u8))
        };
        calls.bytes().map(answer).collect()
    }

    #[test]
    fn restarts_at_other_addresses_are_no_clones() {
        assert_eq!(answers("11223456677"), "-----------");
    }

    #[test]
    fn in_any_order_of_calls_only_processes_that_alternate_are_clones() {
        for order in 0..3u32.pow(8) {
            let calls = Vec::from_iter((0..8).map(|call| b'1' + (order / 3u32.pow(call) % 3) as u8));
            let text = String::from_utf8_lossy(&calls);
            for (index, answer) in answers(&text).bytes().enumerate() {
                let (earlier, caller) = (&calls[..index], calls[index]);
                if answer == b'-' {
                    assert!(
                        !matches!(earlier, [.., own, other] if *own == caller && *other != caller),
                        "{text}"
                    );
                } else {
                    let mut since_start = earlier.iter().skip_while(|call| **call != caller);
                    assert!(answer != caller && since_start.any(|call| *call == answer), "{text}");
                }
            }
        }
    }

    #[test]
    fn both_clones_learn_the_other_address_until_one_stops() {
        assert_eq!(answers("1121211111"), "---21222--");
    }
}
