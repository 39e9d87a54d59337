//! What is compared.

use std::fmt;
use std::net::SocketAddrV4;

use cluster_tests::RackError;
use cluster_tests::load::{OWN_SOCKET, Target, Transport};
use cluster_tests::rack::{MEMCACHED_PORT, Rack, SwitchProgram};
use serde::{Serialize, Serializer};

use super::OUTSTANDING;
use crate::twemproxy;

/// One way from the client to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Arm {
    /// The client sends to its own UDP socket. No server or switch can answer faster.
    OwnSocket,
    /// The client chooses the server, over UDP.
    DirectUdp,
    /// The client chooses the server, over TCP.
    DirectTcp,
    /// twemproxy, over TCP, with eight requests under way for each connection.
    Twemproxy,
    /// The same with one request for each connection.
    TwemproxySingle,
    /// The switch without its cache, over UDP.
    Switch,
    /// The switch with its cache, over UDP.
    SwitchCached,
    /// As [`Switch`](Arm::Switch), with nothing handled in the kernel.
    SwitchWorker,
    /// As [`SwitchCached`](Arm::SwitchCached), with nothing handled in the kernel.
    SwitchCachedWorker,
    /// As [`SwitchWorker`](Arm::SwitchWorker), with a worker that polls all the time.
    SwitchPoll,
    /// As [`SwitchCachedWorker`](Arm::SwitchCachedWorker), with a worker that polls all the time.
    SwitchCachedPoll,
}

impl Arm {
    /// The groups of arms that share a rack, in the order in which they are measured.
    pub(crate) const GROUPS: [&[Arm]; 7] = [
        &[Arm::DirectUdp, Arm::DirectTcp, Arm::Twemproxy, Arm::TwemproxySingle],
        &[Arm::Switch],
        &[Arm::SwitchWorker],
        &[Arm::SwitchCached, Arm::OwnSocket],
        &[Arm::SwitchCachedWorker],
        &[Arm::SwitchPoll],
        &[Arm::SwitchCachedPoll],
    ];

    /// Builds the arm's rack: with the switch, or with the kernel's bridge.
    pub(crate) fn rack(self) -> Result<Rack, RackError> {
        let builder = Rack::builder("bench").clients(1).servers(2).host(twemproxy::HOST);
        let (idle, kernel_path) = match self {
            Arm::Switch | Arm::SwitchCached => ("backoff", "require"),
            Arm::SwitchWorker | Arm::SwitchCachedWorker => ("backoff", "never"),
            Arm::SwitchPoll | Arm::SwitchCachedPoll => ("poll", "never"),
            _ => return builder.switch(SwitchProgram::Bridge).build(),
        };
        let builder = builder.configure(move |config| {
            (config.dataplane.idle, config.dataplane.kernel_path) = (idle, kernel_path);
            config.pool[0].coherence = self.has_cache().then_some("node");
        });
        builder.build()
    }

    /// Whether the switch caches hot keys.
    pub(crate) fn has_cache(self) -> bool {
        matches!(self, Arm::SwitchCached | Arm::SwitchCachedWorker | Arm::SwitchCachedPoll)
    }

    /// Where requests go.
    pub(crate) fn target(self, rack: &Rack) -> Target {
        let direct =
            || rack.servers().iter().map(|server| SocketAddrV4::new(server.host.address, MEMCACHED_PORT));
        let (transport, addresses, sockets) = match self {
            Arm::OwnSocket => (Transport::Udp, vec![OWN_SOCKET], 4),
            Arm::DirectUdp => (Transport::Udp, direct().collect(), 2),
            Arm::DirectTcp => (Transport::Tcp, direct().collect(), 4),
            Arm::Twemproxy => (Transport::Tcp, vec![twemproxy::address(rack)], OUTSTANDING / 8),
            Arm::TwemproxySingle => (Transport::Tcp, vec![twemproxy::address(rack)], OUTSTANDING),
            _ => (Transport::Udp, vec![rack.vip()], 4),
        };
        Target { transport, addresses, sockets }
    }

    /// Whether it is measured under load: a worker that polls takes one core of few from the rest of the rack.
    pub(crate) fn is_under_load(self) -> bool {
        !matches!(self, Arm::OwnSocket | Arm::SwitchPoll | Arm::SwitchCachedPoll)
    }

    /// The direct way over the same transport.
    pub(crate) fn direct(self) -> Arm {
        match self {
            Arm::DirectTcp | Arm::Twemproxy | Arm::TwemproxySingle => Arm::DirectTcp,
            _ => Arm::DirectUdp,
        }
    }

    /// The paper's latency at light load, relative to [`direct`](Arm::direct) (its Table 1).
    pub(crate) fn paper_latency(self) -> Option<f64> {
        match self {
            Arm::DirectUdp | Arm::DirectTcp => Some(1.0),
            Arm::Twemproxy => Some(2.39),
            Arm::SwitchPoll => Some(1.19),
            Arm::SwitchCachedPoll => Some(0.11),
            _ => None,
        }
    }

    /// The paper's throughput in requests each second, with clients, proxy and servers on machines of their own.
    pub(crate) fn paper_rate(self) -> Option<f64> {
        match self {
            Arm::Twemproxy => Some(90_000.0),
            Arm::Switch => Some(720_000.0),
            _ => None,
        }
    }
}

impl fmt::Display for Arm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Arm::OwnSocket => "the client's own socket",
            Arm::DirectUdp => "direct UDP",
            Arm::DirectTcp => "direct TCP",
            Arm::Twemproxy => "twemproxy (TCP)",
            Arm::TwemproxySingle => "twemproxy, 64 connections",
            Arm::Switch => "switch (UDP)",
            Arm::SwitchCached => "switch, cached (UDP)",
            Arm::SwitchWorker => "switch, worker only (UDP)",
            Arm::SwitchCachedWorker => "switch, cached, worker only (UDP)",
            Arm::SwitchPoll => "switch, polling worker (UDP)",
            Arm::SwitchCachedPoll => "switch, cached, polling worker (UDP)",
        })
    }
}

impl Serialize for Arm {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
