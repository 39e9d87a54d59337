//! The thread that loads and attaches the programs, checks the connections, and removes closed ones.
//!
//! The programs are loaded and attached when the first client on another machine asks for hot keys. Only XDP is attached at the start, because
//! that may reset the card.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use super::{InterfaceStatus, KernelPath};
use crate::connections::Connections;
use crate::hooks::{Attached, Hooks, attach_xdp};
use crate::machine::{self, Interface};
use crate::prober::Prober;
use crate::program::Programs;
use crate::socket::Diagnostics;
use crate::{Error, Mode, Settings, crash};

/// Time between two checks of the connections and the interfaces.
const SWEEP: Duration = Duration::from_secs(1);
/// How long a node that stops waits until its clients have their last bytes.
const FAREWELL: Duration = Duration::from_millis(900);

/// The owner of the programs.
pub(super) struct Keeper<'a> {
    path: &'a KernelPath,
    settings: Settings,
    prober: Prober,
    /// The TC programs of each interface, by its index. They are dropped before the hooks, which hold the number of their filters.
    attached: HashMap<u32, Attached>,
    loaded: Option<(Programs, Hooks)>,
    /// The socket that keeps the links to the TC hooks open during a [`crash`].
    _links: Option<UnixDatagram>,
}

impl<'a> Keeper<'a> {
    pub(super) fn run(
        path: &'a KernelPath,
        settings: Settings,
        prober: Prober,
        mut addresses: HashSet<Ipv4Addr>,
        wanted: &Receiver<Ipv4Addr>,
    ) -> Result<(), Error> {
        let mut keeper =
            Self { path, settings, prober, attached: HashMap::new(), loaded: None, _links: None };
        // Removes the filters that a crash has left.
        drop(Hooks::of_this_kernel());
        let mut diagnostics = Diagnostics::open()?;
        loop {
            if !addresses.is_empty() {
                keeper.serve(&addresses)?;
                path.check(&mut diagnostics);
                path.sweep();
            }
            let next = if addresses.is_empty() {
                wanted.recv().map_err(Into::into)
            } else {
                wanted.recv_timeout(SWEEP)
            };
            match next {
                Err(RecvTimeoutError::Disconnected) => break,
                next => addresses.extend(next.into_iter().chain(wanted.try_iter())),
            }
        }
        let deadline = Instant::now() + FAREWELL;
        while path.sweep() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(10));
        }
        if let Some(connections) = path.state().connections.take() {
            connections.end();
        }
        Ok(())
    }

    /// Attaches the programs to the interfaces that have these addresses now.
    fn serve(&mut self, addresses: &HashSet<Ipv4Addr>) -> Result<(), Error> {
        let interfaces = machine::interfaces();
        for address in addresses {
            let interface = interfaces.iter().find(|interface| interface.addresses.contains(address));
            let status = interface.map(|interface| self.try_once(interface)).transpose()?;
            let index = status.and_then(|status| status.hook.and(Some(status.index)));
            self.path.state().addresses.insert(*address, index);
        }
        Ok(())
    }

    fn try_once(&mut self, interface: &Interface) -> Result<InterfaceStatus, Error> {
        let Interface { name, index, .. } = interface;
        let tried = self.path.state().status.interfaces.values().find(|tried| tried.index == *index).cloned();
        if let Some(tried) = tried {
            // A firewall may have been started since, or somebody may have removed a program.
            let obstacle = tried
                .hook
                .and_then(|_| self.settings.check(interface).and_then(|()| self.restore(interface)).err());
            return Ok(obstacle.map_or(tried, |obstacle| self.give_up(interface, &obstacle)));
        }
        let (hook, error) = match self.settings.check(interface) {
            Ok(()) => self.attach(interface)?,
            Err(error) => (None, Some(error)),
        };
        if hook.is_some() {
            self.hold_links();
        }
        let reason = error.map(|error| error.to_string());
        match hook {
            Some(hook) => tracing::info!(
                interface = name,
                hook,
                no_xdp = reason,
                "the kernel answers hot keys over TCP"
            ),
            None => tracing::info!(interface = name, reason, "the kernel does not answer hot keys over TCP"),
        }
        let status = InterfaceStatus { hook, reason, index: *index };
        self.path.state().status.interfaces.insert(name.clone(), status.clone());
        Ok(status)
    }

    /// Attaches the TC programs to an interface again if somebody has removed them.
    fn restore(&mut self, Interface { name, index, .. }: &Interface) -> Result<(), Error> {
        if let Some((programs, _)) = &mut self.loaded
            && let Some(attached) = self.attached.get_mut(index)
            && attached.restore(programs, name)?
        {
            self.path.state().removals.record(name);
            self.hold_links();
        }
        Ok(())
    }

    fn hold_links(&mut self) {
        let Some((programs, _)) = &mut self.loaded else { return };
        match programs.classifier_ids().and_then(|ids| Ok(crash::hold_links(&ids)?)) {
            Ok(links) => self._links = Some(links),
            Err(error) => {
                tracing::warn!(%error, "after a crash, clients that wait for a reply may get no reset")
            }
        }
    }

    /// Resets the connections on an interface, and tracks no more there.
    fn give_up(&self, Interface { name, index, .. }: &Interface, reason: &Error) -> InterfaceStatus {
        tracing::warn!(interface = name, %reason, "the kernel no longer answers hot keys over TCP");
        let status = InterfaceStatus { hook: None, reason: Some(reason.to_string()), index: *index };
        let mut state = self.path.state();
        state.status.interfaces.retain(|_, tried| tried.index != *index);
        state.status.interfaces.insert(name.clone(), status.clone());
        state.addresses.values_mut().for_each(|interface| _ = interface.take_if(|used| used == index));
        state.connections.iter_mut().for_each(|connections| connections.abort_on(*index));
        status
    }

    /// Returns the best hook that the interface gave, and why it gave no better one. An error concerns all interfaces.
    fn attach(&mut self, interface: &Interface) -> Result<(Option<&'static str>, Option<Error>), Error> {
        let loaded = self.loaded.take().map_or_else(|| self.load(), Ok)?;
        let (programs, hooks) = self.loaded.insert(loaded);
        match hooks.attach(programs, &interface.name) {
            Ok(attached) => self.attached.insert(interface.index, attached),
            Err(error) => return Ok((None, Some(error))),
        };
        if self.settings.mode != Mode::Xdp {
            return Ok((Some("tc"), None));
        }
        Ok(match attach_xdp(programs, interface) {
            Ok(()) => (Some("xdp"), None),
            Err(error) => (Some("tc"), Some(error)),
        })
    }

    fn load(&self) -> Result<(Programs, Hooks), Error> {
        let hooks = Hooks::of_this_kernel()?;
        let (programs, memory, table) = Programs::load()?;
        let mut state = self.path.state();
        state.connections = Some(Connections::new(table, self.prober.clone()));
        memory.offers.begin_generation(state.generation);
        self.path.memory.get_or_init(|| memory);
        Ok((programs, hooks))
    }
}
