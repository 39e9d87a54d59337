//! Judges interception by whether the diverted connections complete.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use super::{MAX_PATHS, Rules};

/// Reports of SYNs without a connection that cause a bypass. One is not enough: it may come after its connection was accepted.
const STRIKES: u32 = 2;
/// The time that the last of these SYNs gets to complete its handshake.
const HANDSHAKE: Duration = Duration::from_millis(500);
/// A client is forgotten after so long without a packet.
const FORGET: Duration = Duration::from_secs(15 * 60);

/// The connections of one client to one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Path {
    /// The client's address.
    pub client: Ipv4Addr,
    /// The intercepted server.
    pub server: SocketAddrV4,
}

/// A packet of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// A diverted SYN, or any packet that has bypassed the node.
    Attempt,
    /// A diverted reset. Health checks such as HAProxy's answer a SYN-ACK with it, so their connections are never accepted.
    Reset,
}

/// The reason for a bypass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The client's diverted SYNs do not become connections of the node. It gets trials.
    NotDelivered,
    /// The node's connections from the client's address get no replies. The node probes that path itself.
    NoReturn,
}

/// The exceptions to the [`Rules`](super::Rules): the paths whose packets pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bypass(pub BTreeMap<Path, Cause>);

impl Bypass {
    /// Returns why a client bypasses the node, if it does.
    pub fn cause(&self, path: Path) -> Option<Cause> {
        self.0.get(&path).copied()
    }

    /// Returns the clients by server and cause.
    pub fn clients(&self) -> BTreeMap<(SocketAddrV4, Cause), Vec<Ipv4Addr>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        self.0
            .iter()
            .for_each(|(path, cause)| groups.entry((path.server, *cause)).or_default().push(path.client));
        groups
    }
}

/// The health of all paths. Call [`review`](Self::review) about once a second.
#[derive(Debug, Default)]
pub struct Health {
    /// The paths with an accepted connection since the last review.
    accepted: HashSet<Path>,
    /// The number of reviews with SYNs since a path's last connection, and the time of the last one that counted.
    strikes: HashMap<Path, (u32, Instant)>,
    /// The bypassed paths, each with the time of its last packet.
    failed: HashMap<Path, (Cause, Instant)>,
}

impl Health {
    /// Records an accepted connection. Returns whether that has ended a bypass.
    pub fn accept(&mut self, path: Path) -> bool {
        self.accepted.insert(path);
        self.recover(path, Cause::NotDelivered)
    }

    /// Begins a bypass.
    pub fn fail(&mut self, path: Path, cause: Cause, now: Instant) {
        if self.failed.len() < MAX_PATHS {
            self.failed.insert(path, (cause, now));
        }
    }

    /// Ends a bypass. Returns whether there was one.
    pub fn recover(&mut self, path: Path, cause: Cause) -> bool {
        self.failed.get(&path).is_some_and(|(failed, _)| *failed == cause)
            && self.failed.remove(&path).is_some()
    }

    /// Takes the packets that were seen since the last review, and returns the clients that bypass the node from now on.
    /// `rules` are those that hold now.
    pub fn review(&mut self, sightings: &[(Path, Sighting)], rules: &Rules, now: Instant) -> Bypass {
        let of = |kind| sightings.iter().filter(move |(_, seen)| *seen == kind).map(|(path, _)| *path);
        for path in of(Sighting::Attempt).collect::<HashSet<_>>() {
            let count = self.strikes.get(&path).map_or(0, |(count, _)| *count);
            if let Some((_, last)) = self.failed.get_mut(&path) {
                *last = now;
            } else if count < STRIKES && (count > 0 || self.strikes.len() < MAX_PATHS) {
                self.strikes.insert(path, (count + 1, now));
            }
        }
        self.accepted.drain().chain(of(Sighting::Reset)).for_each(|path| _ = self.strikes.remove(&path));
        // A node accepts no connections for a server that it has stopped intercepting, so those SYNs say nothing about the path.
        self.strikes.retain(|path, (_, last)| rules.contains(*path) && now < *last + FORGET);
        let lost = self.strikes.extract_if(|_, (count, last)| *count == STRIKES && now >= *last + HANDSHAKE);
        for (path, _) in Vec::from_iter(lost) {
            self.fail(path, Cause::NotDelivered, now);
        }
        self.failed.retain(|_, (_, last)| now < *last + FORGET);
        Bypass(self.failed.iter().map(|(path, (cause, _))| (*path, *cause)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(client: u8) -> Path {
        Path { client: [10, 0, 1, client].into(), server: "10.0.9.1:80".parse().unwrap() }
    }

    fn rules() -> Rules {
        Rules([(path(1).server, vec!["10.0.1.0/24".parse().unwrap()])].into())
    }

    /// Each word has the events of one second: `s` for a SYN, `r` for a reset, `a` for an accepted connection, and `d` if the server is
    /// down, and so not intercepted.
    fn is_bypassed_after(seconds: &str) -> bool {
        let (mut health, mut now) = (Health::default(), Instant::now());
        for events in seconds.split(' ') {
            let mut sightings = Vec::new();
            for event in events.chars() {
                match event {
                    's' => sightings.push((path(1), Sighting::Attempt)),
                    'r' => sightings.push((path(1), Sighting::Reset)),
                    'a' => _ = health.accept(path(1)),
                    _ => {}
                }
            }
            health.accept(path(2));
            now += Duration::from_secs(1);
            let rules = if events.contains('d') { Rules::default() } else { rules() };
            assert_eq!(health.review(&sightings, &rules, now).cause(path(2)), None);
        }
        health.review(&[], &rules(), now).cause(path(1)).is_some()
    }

    #[test]
    fn only_repeated_syns_without_a_connection_cause_a_bypass() {
        let [silence, traffic] = [" -", " s"].map(|second| format!("s s -{}", second.repeat(1000)));
        for failing in ["s s -", "s s s", "sa s - - s -", "s s - r", &traffic] {
            assert!(is_bypassed_after(failing), "{failing}");
        }
        for healthy in
            ["s sa -", "s s", "s s a", "ss - -", "a s a s -", "sr s r sr -", "s s - sa s -", &silence]
        {
            assert!(!is_bypassed_after(healthy), "{healthy}");
        }
    }

    #[test]
    fn syns_that_meet_the_end_of_an_interception_cause_no_bypass() {
        for healthy in ["s sd -", "sd sd d -", "s d s -"] {
            assert!(!is_bypassed_after(healthy), "{healthy}");
        }
        assert!(is_bypassed_after("sd s s -"));
    }

    #[test]
    fn a_client_recovers_alone_and_only_from_its_own_cause() {
        let (mut health, now) = (Health::default(), Instant::now());
        (0..200).for_each(|client| health.fail(path(client), Cause::NoReturn, now));
        assert!(!health.accept(path(1)) && health.recover(path(2), Cause::NoReturn));
        let bypass = health.review(&[], &rules(), now);
        assert_eq!([1, 2, 200].map(|client| bypass.cause(path(client))), [Some(Cause::NoReturn), None, None]);
    }
}
