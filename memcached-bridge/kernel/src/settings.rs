//! The configuration of the kernel path, and the interfaces that it allows.

use std::net::{IpAddr, Ipv4Addr};

use crate::machine::{self, Interface};
use crate::{Error, conntrack};

/// `kernel_path` in `[proxy]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// At the TC hook, where that is possible.
    Auto,
    /// In the driver, too.
    Xdp,
    /// The node answers everything.
    #[default]
    Never,
}

/// The part of a node's configuration that concerns the kernel.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The hooks that may be used.
    pub mode: Mode,
    /// The addresses of listeners at the start.
    pub listens: Vec<IpAddr>,
    /// The interfaces of the packet path, which are left alone.
    pub reserved: Vec<String>,
}

impl Settings {
    /// Says for each interface of the listeners whether the kernel can answer there, if it is asked to. Changes nothing.
    pub fn forecast(&self) -> Vec<String> {
        let line = |interface: Interface| match self.check_kernel().and_then(|()| self.check(&interface)) {
            Ok(()) => {
                let condition = machine::check_capabilities()
                    .err()
                    .map(|error| format!(", unless {error}, which is the case for this process"));
                format!(
                    "{}: the kernel answers hot keys over TCP{}",
                    interface.name,
                    condition.unwrap_or_default()
                )
            }
            Err(error) => {
                format!("{}: the kernel does not answer hot keys over TCP: {error}", interface.name)
            }
        };
        self.interfaces().into_iter().filter(|_| self.mode != Mode::Never).map(line).collect()
    }

    pub(crate) fn interfaces(&self) -> Vec<Interface> {
        let is_heard = |address: &Ipv4Addr| {
            self.listens.iter().any(|listen| listen.is_unspecified() || listen == address)
        };
        machine::interfaces()
            .into_iter()
            .filter(|interface| interface.addresses.iter().any(is_heard))
            .collect()
    }

    pub(crate) fn check_kernel(&self) -> Result<(), Error> {
        if self.mode == Mode::Never { Err(Error::Off) } else { machine::check_kernel() }
    }

    pub(crate) fn check(&self, interface: &Interface) -> Result<(), Error> {
        if self.reserved.contains(&interface.name) {
            return Err(Error::PacketPath);
        }
        if conntrack::runs_before_hook(interface.index) {
            return Err(Error::Conntrack);
        }
        if interface.is_ethernet { Ok(()) } else { Err(Error::NotEthernet) }
    }
}
