//! The middle boxes that are compared, and the clients that reach them.

use std::error::Error;
use std::fmt;
use std::net::SocketAddrV4;

use cluster_tests::RackError;
use cluster_tests::bench::accounts::Position;
use cluster_tests::load::{Target, Transport};
use cluster_tests::rack::{Form, MEMCACHED_PORT, Process, Rack, SwitchProgram};

use crate::{default_node, twemproxy};

/// Gets in flight, in all arms.
pub(super) const IN_FLIGHT: usize = 64;
/// Gets in flight on each connection, with pipelining.
const PIPELINE_DEPTH: usize = 8;
/// The client's sockets for gets over UDP.
const UDP_SOCKETS: usize = 4;

/// The host whose CPU time is measured, and what runs on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MiddleBox {
    /// A Linux bridge that forwards gets straight to the servers. This is the floor for a node beside a bridge.
    BridgeAlone,
    /// twemproxy on one port of a bridge that another host runs.
    TwemproxyOnOwnHost,
    /// twemproxy on the host that also runs the rack's bridge.
    TwemproxyBesideBridge,
    Node(Form),
}

impl MiddleBox {
    /// Returns the twemproxy that this box is compared with. It pays for the rack's switch if this box does.
    pub(super) fn baseline(self) -> Self {
        match self {
            Self::TwemproxyOnOwnHost | Self::Node(Form::Interface | Form::OnePort) => {
                Self::TwemproxyOnOwnHost
            }
            Self::BridgeAlone
            | Self::TwemproxyBesideBridge
            | Self::Node(Form::BesideBridge | Form::Switch) => Self::TwemproxyBesideBridge,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::BridgeAlone => "a Linux bridge alone",
            Self::TwemproxyOnOwnHost => "twemproxy on its own host",
            Self::TwemproxyBesideBridge => "twemproxy beside a bridge",
            Self::Node(Form::Switch) => "the node as the switch",
            Self::Node(Form::OnePort) => "the node on one port",
            Self::Node(Form::BesideBridge) => "the node beside a bridge",
            Self::Node(Form::Interface) => "the node at an interface",
        }
    }

    /// Builds a rack with one client and two servers. A node already runs in it, but twemproxy does not.
    fn build_rack(self, has_cache: bool) -> Result<Rack, RackError> {
        let builder = Rack::builder("box-cpu").clients(1).servers(2);
        match self {
            Self::Node(form) if has_cache => default_node::add_to(builder, form).caching().build(),
            Self::Node(form) => default_node::add_to(builder, form).build(),
            Self::TwemproxyOnOwnHost => builder.host(twemproxy::HOST).switch(SwitchProgram::Bridge).build(),
            Self::BridgeAlone | Self::TwemproxyBesideBridge => builder.switch(SwitchProgram::Bridge).build(),
        }
    }

    /// Returns where this box is in its rack.
    pub(super) fn position(self, rack: &Rack) -> Position<'_> {
        match self {
            Self::BridgeAlone
            | Self::TwemproxyBesideBridge
            | Self::Node(Form::Switch | Form::BesideBridge) => Position::Switch,
            Self::Node(Form::OnePort | Form::Interface) => Position::BehindBridge,
            Self::TwemproxyOnOwnHost => Position::Host(rack.host(twemproxy::HOST)),
        }
    }

    /// Starts twemproxy, if this box has one.
    pub(super) fn start_twemproxy(self, rack: &Rack) -> Result<Option<Process>, Box<dyn Error>> {
        match self {
            Self::TwemproxyOnOwnHost => twemproxy::start(rack).map(Some),
            Self::TwemproxyBesideBridge => twemproxy::start_beside_bridge(rack).map(Some),
            Self::BridgeAlone | Self::Node(_) => Ok(None),
        }
    }

    /// Returns the addresses to which the client sends its gets, in turn.
    fn addresses(self, rack: &Rack) -> Vec<SocketAddrV4> {
        match self {
            Self::BridgeAlone => {
                let servers = rack.servers().iter();
                servers.map(|server| SocketAddrV4::new(server.host.address, MEMCACHED_PORT)).collect()
            }
            Self::TwemproxyOnOwnHost => vec![twemproxy::address(rack)],
            Self::TwemproxyBesideBridge => vec![twemproxy::BESIDE_BRIDGE],
            Self::Node(_) => vec![rack.vip()],
        }
    }
}

/// How the client sends its gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    Udp,
    /// One get in flight on each connection, as with a stock client.
    Tcp,
    /// [`PIPELINE_DEPTH`] gets in flight on each connection.
    PipelinedTcp,
}

impl Client {
    pub(super) fn transport(self) -> Transport {
        match self {
            Self::Udp => Transport::Udp,
            Self::Tcp | Self::PipelinedTcp => Transport::Tcp,
        }
    }

    fn sockets(self) -> usize {
        match self {
            Self::Udp => UDP_SOCKETS,
            Self::Tcp => IN_FLIGHT,
            Self::PipelinedTcp => IN_FLIGHT / PIPELINE_DEPTH,
        }
    }
}

/// A middle box with one kind of client. It is displayed with its transport, which makes the name unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Arm {
    pub(super) middle_box: MiddleBox,
    pub(super) client: Client,
    /// Whether a node's pool has `coherence`. All other settings are the defaults.
    pub(super) has_cache: bool,
}

impl Arm {
    /// All arms, in the order of their rows. Each twemproxy precedes the boxes that are compared with it.
    const ALL: [Arm; 17] = [
        Arm::new(MiddleBox::TwemproxyOnOwnHost, Client::PipelinedTcp),
        Arm::new(MiddleBox::TwemproxyOnOwnHost, Client::Tcp),
        Arm::new(MiddleBox::Node(Form::Interface), Client::Tcp),
        Arm::new(MiddleBox::Node(Form::Interface), Client::Udp),
        Arm::new(MiddleBox::Node(Form::Interface), Client::Tcp).with_cache(),
        Arm::new(MiddleBox::Node(Form::Interface), Client::Udp).with_cache(),
        Arm::new(MiddleBox::Node(Form::OnePort), Client::Tcp),
        Arm::new(MiddleBox::Node(Form::OnePort), Client::Udp),
        Arm::new(MiddleBox::TwemproxyBesideBridge, Client::PipelinedTcp),
        Arm::new(MiddleBox::TwemproxyBesideBridge, Client::Tcp),
        Arm::new(MiddleBox::Node(Form::BesideBridge), Client::Tcp),
        Arm::new(MiddleBox::Node(Form::BesideBridge), Client::Udp),
        Arm::new(MiddleBox::Node(Form::BesideBridge), Client::Tcp).with_cache(),
        Arm::new(MiddleBox::Node(Form::BesideBridge), Client::Udp).with_cache(),
        Arm::new(MiddleBox::Node(Form::Switch), Client::Tcp),
        Arm::new(MiddleBox::Node(Form::Switch), Client::Udp),
        Arm::new(MiddleBox::BridgeAlone, Client::Udp),
    ];

    pub(super) const fn new(middle_box: MiddleBox, client: Client) -> Self {
        Self { middle_box, client, has_cache: false }
    }

    const fn with_cache(self) -> Self {
        Self { has_cache: true, ..self }
    }

    /// Builds the rack of this arm's middle box.
    pub(super) fn build_rack(self) -> Result<Rack, RackError> {
        self.middle_box.build_rack(self.has_cache)
    }

    /// Returns the arms whose names contain one of the `patterns`, and the twemproxy without pipelining that each is compared with.
    /// Without patterns, it returns all arms.
    ///
    /// # Errors
    /// If a pattern matches no arm.
    pub(super) fn select(patterns: &[String]) -> Result<Vec<Arm>, String> {
        if patterns.is_empty() {
            return Ok(Self::ALL.to_vec());
        }
        let mut wanted = Vec::new();
        for pattern in patterns {
            let matches: Vec<Arm> =
                Self::ALL.into_iter().filter(|arm| arm.to_string().contains(pattern)).collect();
            if matches.is_empty() {
                let names = Self::ALL.map(|arm| arm.to_string()).join("; ");
                return Err(format!("no arm has {pattern:?} in its name; the arms are: {names}"));
            }
            wanted.extend(matches.into_iter().flat_map(|arm| [arm, arm.baseline(Client::Tcp)]));
        }
        Ok(Self::ALL.into_iter().filter(|arm| wanted.contains(arm)).collect())
    }

    /// Returns the twemproxy that this arm is compared with, for one kind of `client`.
    pub(super) fn baseline(self, client: Client) -> Arm {
        Arm::new(self.middle_box.baseline(), client)
    }

    /// Returns the arm's name in a table that has only one transport.
    pub(super) fn row_name(self) -> String {
        let cache = if self.has_cache { ", with a cache" } else { "" };
        let pipelining = if self.client == Client::PipelinedTcp { ", with pipelining" } else { "" };
        format!("{}{cache}{pipelining}", self.middle_box.name())
    }

    /// Returns where the client sends its gets.
    pub(super) fn target(self, rack: &Rack) -> Target {
        let addresses = self.middle_box.addresses(rack);
        let sockets = self.client.sockets() / addresses.len();
        Target { transport: self.client.transport(), addresses, sockets }
    }
}

impl fmt::Display for Arm {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = match self.client.transport() {
            Transport::Udp => "UDP",
            Transport::Tcp => "TCP",
        };
        write!(formatter, "{}, {transport}", self.row_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_the_arms_comes_with_its_twemproxy() {
        let arms = Arm::select(&["interface, UDP".to_owned(), "alone".to_owned()]).unwrap();
        let names: Vec<String> = arms.iter().map(Arm::to_string).collect();
        let expected = [
            "twemproxy on its own host, TCP",
            "the node at an interface, UDP",
            "twemproxy beside a bridge, TCP",
            "a Linux bridge alone, UDP",
        ];
        assert_eq!(names, expected);
    }

    #[test]
    fn a_pattern_that_matches_no_arm_is_an_error() {
        let error = Arm::select(&["interface".to_owned(), "router".to_owned()]).unwrap_err();
        assert!(error.starts_with("no arm has \"router\" in its name"), "{error}");
    }
}
