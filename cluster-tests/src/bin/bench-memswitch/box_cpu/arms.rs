//! The middle boxes that are compared.

use cluster_tests::RackError;
use cluster_tests::load::{Target, Transport};
use cluster_tests::rack::{Form, Rack, SwitchProgram};

use crate::{default_node, twemproxy};

/// Gets in flight, in all arms.
pub(super) const IN_FLIGHT: usize = 64;
/// Gets in flight on each connection to twemproxy, with pipelining.
const PIPELINE_DEPTH: usize = 8;
/// The client's sockets for gets over UDP.
const UDP_SOCKETS: usize = 4;

/// A middle box, and how the client reaches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arm {
    /// twemproxy on one port of a bridge, with one get in flight on each connection.
    Twemproxy,
    /// twemproxy on one port of a bridge, with [`PIPELINE_DEPTH`] gets in flight on each connection.
    TwemproxyPipelined,
    /// A node with default settings, which gets its requests over UDP.
    Node(Form),
}

impl Arm {
    /// All arms, in the order of their rows.
    pub(super) const ALL: [Arm; 5] = [
        Arm::Twemproxy,
        Arm::TwemproxyPipelined,
        Arm::Node(Form::Switch),
        Arm::Node(Form::OnePort),
        Arm::Node(Form::BesideBridge),
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Arm::Twemproxy => "twemproxy without pipelining",
            Arm::TwemproxyPipelined => "twemproxy with pipelining",
            Arm::Node(Form::Switch) => "the node as the switch",
            Arm::Node(Form::OnePort) => "the node on one port",
            Arm::Node(Form::BesideBridge) => "the node beside a bridge",
            Arm::Node(Form::Interface) => "the node at an interface",
        }
    }

    pub(super) fn is_twemproxy(self) -> bool {
        matches!(self, Arm::Twemproxy | Arm::TwemproxyPipelined)
    }

    /// Builds a rack with one client and two servers. It has a running node, or a host for twemproxy.
    pub(super) fn build_rack(self) -> Result<Rack, RackError> {
        let builder = Rack::builder("box-cpu").clients(1).servers(2);
        match self {
            Arm::Node(form) => default_node::add_to(builder, form).build(),
            Arm::Twemproxy | Arm::TwemproxyPipelined => {
                builder.host(twemproxy::HOST).switch(SwitchProgram::Bridge).build()
            }
        }
    }

    /// Returns where the client sends its gets.
    pub(super) fn target(self, rack: &Rack) -> Target {
        let (transport, address, sockets) = match self {
            Arm::Twemproxy => (Transport::Tcp, twemproxy::address(rack), IN_FLIGHT),
            Arm::TwemproxyPipelined => (Transport::Tcp, twemproxy::address(rack), IN_FLIGHT / PIPELINE_DEPTH),
            Arm::Node(_) => (Transport::Udp, rack.vip(), UDP_SOCKETS),
        };
        Target { transport, addresses: vec![address], sockets }
    }
}
