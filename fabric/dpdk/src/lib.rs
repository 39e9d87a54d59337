//! DPDK behind safe types: the shell that moves a node's packets between its network cards and its workers.
//!
//! ```no_run
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use fabric_dpdk::{Eal, EalOptions, Mempool, PoolConfig, PortSpec, Ports, PortsConfig, lcore};
//!
//! let specs: Vec<PortSpec> = vec!["0000:03:00.0".parse()?, "net_af_xdp0,iface=sw0".parse()?];
//! let eal = Eal::init(&EalOptions::for_ports(&specs))?;
//! let pool = Mempool::create(eal, &PoolConfig::default())?;
//! let (ports, workers) = Ports::open(eal, &PortsConfig::new(specs, 1, pool))?;
//! for (core, mut io) in workers.into_iter().enumerate() {
//!     lcore::spawn(eal, &format!("worker-{core}"), Some(core), move || {
//!         use fabric_dataplane::io::{PacketIo, Packets, PortId};
//!         let mut burst = Packets::new();
//!         io.receive(PortId(0), &mut burst);
//!         io.transmit(PortId(1), &mut burst);
//!     })?;
//! }
//! # Ok(()) }
//! ```
//!
//! It decides nothing about packets, nor what to do when nothing arrives.
//!
//! | module | what it is |
//! |---|---|
//! | [`eal`] | starting DPDK, once per process |
//! | [`mempool`] | the pool that packets come from and go back to |
//! | [`layout`] | the size of that pool, for a set of ports |
//! | [`mbuf`] | one owned packet |
//! | [`spec`] | what a configuration says about a port |
//! | [`port`] | one device: its queues, capabilities, statistics |
//! | [`ports`] | all devices of a node, and each worker's way to them |
//! | [`probe`] | the problems of a port that show before DPDK starts |
//! | `reset` | resets that drivers ask for |
//! | [`worker_io`] | [`fabric_dataplane::io::PacketIo`] over one worker's queues |
//! | `tap` | the port to the host's kernel |
//! | `congestion` | keeps the drivers of kernel interfaces from waiting for a slow link |
//! | `busy_poll` | lets the sockets of `net_af_xdp` wake drivers that transmit apart from receiving |
//! | `xdp_socket` | frees the buffers and sockets of `net_af_xdp` whose interface is gone, and reads their losses |
//! | `files` | lists the open files, and keeps those of DPDK from child processes |
//! | [`events`] | sleep until a packet comes |
//! | [`kernel`] | programs that the kernel runs for packets before a worker gets them |
//! | [`egress`] | the TC program that sends the host's TCP straight to a port |
//! | [`beside`] | the TC programs that put a worker beside the kernel's network stack |
//! | `lock` | tells whether another node uses an interface |
//! | [`lcore`] | worker threads that DPDK knows, on a core of their own |
//! | [`clock`] | cheap monotonic time |
//!
//! Ownership does what DPDK asks of its callers in prose: an [`Mbuf`] is freed once, a queue has one thread, a device is closed
//! when nobody can poll it any more. Pools and the EAL live as long as the process.

#![allow(unsafe_code)]

pub mod beside;
mod busy_poll;
pub mod clock;
mod congestion;
mod device;
pub mod eal;
pub mod egress;
mod errno;
pub mod events;
mod files;
mod guest;
mod huge_pages;
mod interface;
pub mod kernel;
pub mod layout;
pub mod lcore;
mod lock;
pub mod mbuf;
pub mod mempool;
pub mod port;
pub mod ports;
pub mod probe;
mod reset;
pub mod spec;
mod tap;
pub mod worker_io;
mod xdp_socket;

pub use clock::Clock;
pub use eal::{Eal, EalError, EalOptions};
pub use egress::EgressProgram;
pub use errno::Errno;
pub use events::{Doorbell, Events};
pub use fabric_dataplane::io::HugePages;
pub use guest::MAX_PORTS;
pub use huge_pages::free_huge_pages_mib;
pub use kernel::{KernelError, KernelProgram, TrafficCounters};
pub use layout::Layout;
pub use lcore::{Lcore, LcoreError, LcoreThread};
pub use lock::InterfaceLock;
pub use mbuf::Mbuf;
pub use mempool::{Mempool, PoolConfig, PoolError};
pub use port::{Member, PortError, PortInfo, PortProblem, PortStatistics};
pub use ports::{Ports, PortsConfig};
pub use spec::{Bus, PortSpec, SpecError};
pub use worker_io::WorkerIo;
