//! Attaches the programs to the hooks of an interface. At the TC hooks they run beside those of others.
//!
//! Links end with their process. Linux before 6.6 has only filters, which outlive it. So each node holds a number, which is in the handles of its
//! filters, and removes the filters of all numbers that nobody holds.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use aya::programs::{ProgramError, TcAttachType, XdpMode};
use fabric_tc::{Attachment, Filter, Method};
use nix::libc::{EOPNOTSUPP, ERANGE};

use crate::machine::Interface;
use crate::program::{EGRESS, INGRESS, Programs};
use crate::{Error, machine};

/// Nodes with filters in one network namespace.
const MAX_NODES: u16 = 16;
/// The priority of the filters: a number that others are unlikely to use.
const PRIORITY: u16 = 0x5357;

pub(crate) enum Hooks {
    Links,
    Filters(Number),
}

/// A node's number. It is held by the name of an abstract socket, which ends with the process and belongs to the network namespace.
pub(crate) struct Number {
    value: u16,
    _name: UnixDatagram,
}

/// Both TC programs on one interface. Dropping this detaches them.
pub(crate) struct Attached {
    egress: Attachment,
    ingress: Attachment,
}

impl Hooks {
    pub(crate) fn of_this_kernel() -> Result<Self, Error> {
        if fabric_tc::has_links() { Ok(Self::Links) } else { Self::filters() }
    }

    /// Takes a number, and removes the filters of nodes that have ended.
    pub(crate) fn filters() -> Result<Self, Error> {
        let interfaces = machine::interfaces();
        let clean = |number: &Number| {
            for interface in &interfaces {
                for hook in [TcAttachType::Ingress, TcAttachType::Egress] {
                    number.filter(hook).remove(&interface.name, hook);
                }
            }
        };
        let free = (0..MAX_NODES).filter_map(Number::take).inspect(clean);
        free.min_by_key(|number| number.value).map(Self::Filters).ok_or(Error::TooManyNodes)
    }

    /// Attaches both programs, or none.
    pub(crate) fn attach(&self, programs: &mut Programs, interface: &str) -> Result<Attached, Error> {
        let mut attach = |name, hook| -> Result<_, Error> {
            Ok(Attachment::new(programs.classifier(name)?, interface, hook, self.method(hook))?)
        };
        let egress = attach(EGRESS, TcAttachType::Egress)?;
        Ok(Attached { egress, ingress: attach(INGRESS, TcAttachType::Ingress)? })
    }

    fn method(&self, hook: TcAttachType) -> Method {
        match (self, hook) {
            // Next to the sockets, so that other links see the segments as they are on the wire.
            (Self::Links, TcAttachType::Ingress) => Method::LastLink,
            (Self::Links, _) => Method::FirstLink,
            (Self::Filters(number), _) => Method::Filter(number.filter(hook)),
        }
    }
}

impl Attached {
    /// Attaches the programs again that somebody has removed. Returns whether there were any.
    pub(crate) fn restore(&mut self, programs: &mut Programs, interface: &str) -> Result<bool, Error> {
        let lacked_egress = self.egress.restore(programs.classifier(EGRESS)?, interface)?;
        let lacked_ingress = self.ingress.restore(programs.classifier(INGRESS)?, interface)?;
        Ok(lacked_egress || lacked_ingress)
    }
}

impl Number {
    fn take(value: u16) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("smartswitch/filters/{value}")).ok()?;
        Some(Self { value, _name: UnixDatagram::bind_addr(&name).ok()? })
    }

    fn filter(&self, hook: TcAttachType) -> Filter {
        Filter { priority: PRIORITY, number: 2 * self.value + u16::from(hook == TcAttachType::Egress) }
    }
}

/// Attaches the XDP program in the interface's driver.
pub(crate) fn attach_xdp(programs: &mut Programs, interface: &Interface) -> Result<(), Error> {
    // A bond takes the program, and runs it on its ports. There it would find no connection, because they are tracked on the bond.
    if interface.is_bond {
        return Err(Error::Bond);
    }
    match programs.xdp()?.attach(interface.index, XdpMode::Driver) {
        Ok(_) => Ok(()),
        Err(ProgramError::SyscallError(call)) if call.io_error.raw_os_error() == Some(EOPNOTSUPP) => {
            Err(Error::NoXdp)
        }
        Err(ProgramError::SyscallError(call)) if call.io_error.raw_os_error() == Some(ERANGE) => {
            Err(Error::Mtu)
        }
        Err(error) => Err(error.into()),
    }
}
