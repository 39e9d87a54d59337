//! Attaches the programs to the hooks of an interface. At the TC hooks they run beside those of others.
//!
//! Links end with their process. Linux before 6.6 has only filters, which outlive it. So each node holds a number, which is in the handles of its
//! filters, and removes the filters of all numbers that nobody holds.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use aya::programs::tc::{self, NlOptions, SchedClassifierLink, TcAttachOptions, TcHandle};
use aya::programs::{Link as _, LinkOrder, ProgramError, TcAttachType, XdpMode};
use nix::libc::{EOPNOTSUPP, ERANGE};

use crate::machine::Interface;
use crate::program::{EGRESS, INGRESS, Programs};
use crate::{Error, machine};

/// Nodes with filters in one network namespace.
const MAX_NODES: u16 = 16;
/// The priority of the filters, and the upper half of their handles: a number that others are unlikely to use.
const MARK: u16 = 0x5357;

pub(crate) enum Hooks {
    Links,
    Filters(Number),
}

/// A node's number. It is held by the name of an abstract socket, which ends with the process and belongs to the network namespace.
pub(crate) struct Number {
    value: u16,
    _name: UnixDatagram,
}

impl Hooks {
    pub(crate) fn of_this_kernel() -> Result<Self, Error> {
        if machine::is_linux(6, 6) { Ok(Self::Links) } else { Self::filters() }
    }

    /// Takes a number, and removes the filters of nodes that have ended.
    pub(crate) fn filters() -> Result<Self, Error> {
        let interfaces = machine::interfaces();
        let clean = |number: &Number| {
            for interface in &interfaces {
                for hook in [TcAttachType::Ingress, TcAttachType::Egress] {
                    remove(&interface.name, hook, number.handle(hook));
                }
            }
        };
        let free = (0..MAX_NODES).filter_map(Number::take).inspect(clean);
        free.min_by_key(|number| number.value).map(Self::Filters).ok_or(Error::TooManyNodes)
    }

    /// Attaches both programs, or none.
    pub(crate) fn attach(&self, programs: &mut Programs, interface: &str) -> Result<(), Error> {
        if let Self::Filters(_) = self {
            // It may be there already. Any other failure shows below.
            _ = tc::qdisc_add_clsact(interface);
        }
        let mut attach = |name, hook| -> Result<_, Error> {
            Ok(programs.classifier(name)?.attach_with_options(interface, hook, self.options(hook))?)
        };
        let egress = attach(EGRESS, TcAttachType::Egress)?;
        let ingress = match self {
            // The qdisc `ingress` puts all filters on its only hook.
            Self::Filters(number)
                if remove(interface, TcAttachType::Ingress, number.handle(TcAttachType::Egress)) =>
            {
                Err(Error::IngressQdisc)
            }
            _ => attach(INGRESS, TcAttachType::Ingress),
        };
        if ingress.is_err() {
            _ = programs.classifier(EGRESS)?.detach(egress);
        }
        ingress.map(drop)
    }

    fn options(&self, hook: TcAttachType) -> TcAttachOptions {
        match (self, hook) {
            // Next to the sockets, so that other links see the segments as they are on the wire.
            (Self::Links, TcAttachType::Ingress) => TcAttachOptions::TcxOrder(LinkOrder::last()),
            (Self::Links, _) => TcAttachOptions::TcxOrder(LinkOrder::first()),
            (Self::Filters(number), _) => TcAttachOptions::Netlink(NlOptions {
                priority: MARK,
                handle: number.handle(hook),
                classid: None,
            }),
        }
    }
}

impl Number {
    fn take(value: u16) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("smartswitch/filters/{value}")).ok()?;
        Some(Self { value, _name: UnixDatagram::bind_addr(&name).ok()? })
    }

    fn handle(&self, hook: TcAttachType) -> TcHandle {
        TcHandle::new(MARK, 2 * self.value + u16::from(hook == TcAttachType::Egress))
    }
}

/// Attaches the XDP program in the interface's driver.
pub(crate) fn attach_xdp(programs: &mut Programs, interface: &Interface) -> Result<(), Error> {
    // A bond takes the program, and runs it on its ports. There it would find no connection, because they are tracked on the bond.
    if interface.is_bond {
        return Err(Error::Bond);
    }
    match programs.xdp()?.attach(&interface.name, XdpMode::Driver) {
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

/// Removes a filter. Returns whether it was there.
fn remove(interface: &str, hook: TcAttachType, handle: TcHandle) -> bool {
    SchedClassifierLink::attached(interface, hook, MARK, handle, None)
        .is_ok_and(|filter| filter.detach().is_ok())
}
