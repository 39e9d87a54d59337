//! Gets of hot keys over TCP, answered in the kernel. The connections stay ordinary sockets. The README has the rules of the programs in
//! `program/`.
//!
//! This crate does not decide which values may be answered: see [`memcached_bridge::offers`].
//!
//! | module | what it is |
//! |---|---|
//! | `shortcut` | one connection, as the thread that serves it sees it |
//! | `settings` | the configuration, and the interfaces that it allows |
//! | `path` | the state of a node, and the thread that loads, attaches and cleans up |
//! | `connections`, `table` | the tracked connections, and the maps in which the programs find them |
//! | `bypass` | detects connections whose segments miss the programs |
//! | `program` | the loaded programs and their memory |
//! | `hooks` | attaches the programs to an interface |
//! | `crash` | keeps them attached until the sockets of a crashed process are reset |
//! | `prober`, `journal` | repeat each reset until its client confirms it, also after a restart |
//! | `machine` | interfaces, and what the process may do |
//! | `conntrack` | finds bridges on which a firewall would drop translated segments |
//! | `socket` | asks the kernel about a socket, and tells a client that its socket is gone |

mod bypass;
mod connections;
mod conntrack;
mod crash;
mod hooks;
mod journal;
mod machine;
mod path;
mod prober;
mod program;
mod settings;
mod shortcut;
mod socket;
mod table;

#[cfg(test)]
mod tests;

pub use path::{InterfaceStatus, KernelPath, Status};
pub use program::EVENTS;
pub use settings::{Mode, Settings};
pub use shortcut::Shortcut;

/// The reason why the kernel does not answer.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("`kernel_path` is \"never\"")]
    Off,
    #[error("the process lacks {0}")]
    Capabilities(String),
    #[error("Linux is older than 6.1")]
    OldKernel,
    #[error("the process is in a time namespace")]
    OtherClock,
    #[error("the sysctl net.ipv4.tcp_rfc1337 is set")]
    Rfc1337,
    #[error("it is not an Ethernet interface")]
    NotEthernet,
    #[error("it is a bond")]
    Bond,
    #[error(
        "conntrack runs on its bridge (br_netfilter or nf_conntrack_bridge), so a firewall would drop translated segments"
    )]
    Conntrack,
    #[error("its driver does not support XDP")]
    NoXdp,
    #[error("its MTU is too large for XDP")]
    Mtu,
    #[error("it belongs to the packet path")]
    PacketPath,
    #[error("it has the qdisc `ingress`, which conflicts with `clsact`")]
    IngressQdisc,
    #[error("too many nodes run in this network namespace")]
    TooManyNodes,
    #[error("the kernel does not load the eBPF programs: {0}")]
    Load(#[from] aya::EbpfError),
    #[error("the kernel refuses an eBPF program: {0}")]
    Program(String),
    #[error("a BPF map cannot be used: {0}")]
    Map(#[from] aya::maps::MapError),
    #[error("there is no map or program `{0}`")]
    Missing(&'static str),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl From<fabric_tc::AttachError> for Error {
    fn from(error: fabric_tc::AttachError) -> Self {
        match error {
            fabric_tc::AttachError::IngressQdisc => Self::IngressQdisc,
            fabric_tc::AttachError::Refused(error) => error.into(),
        }
    }
}

impl From<aya::programs::ProgramError> for Error {
    fn from(error: aya::programs::ProgramError) -> Self {
        // The verifier's log can have megabytes. Its last lines have the reason.
        let text = error.to_string();
        let mut lines: Vec<String> = text.lines().rev().take(6).map(str::to_owned).collect();
        lines.reverse();
        lines.extend(std::error::Error::source(&error).map(ToString::to_string));
        Self::Program(lines.join(": "))
    }
}
