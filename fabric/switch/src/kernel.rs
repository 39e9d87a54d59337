//! The program that the kernel runs on ports of `net_af_xdp`, or at the TC hook of a node beside the kernel.

use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::udp;
use fabric_dpdk::{KernelError, KernelProgram, PortSpec, Ports};
use node_part::retries::Retries;

use crate::beside::Diversion;
use crate::config::{Config, KernelPath};
use crate::external::kernel::RuleMap;
use crate::path::StartError;
use crate::pins::Pinned;

/// The program on its ports. It is to be dropped after the workers have stopped: without it they get no packets.
pub(crate) struct Kernel {
    program: KernelProgram,
    /// The rules of external functions.
    pub(crate) rules: RuleMap,
    /// Whether the configuration requires the XDP program (`kernel_path = "require"`).
    is_required: bool,
    /// Interfaces that took no redirected frames when they were last checked.
    refused: Vec<String>,
    /// The stations that are always at one port, with their VLANs.
    pins: Pinned,
    /// The reason why the program lacks some of `pins`.
    pin_fault: Option<String>,
    retries: Retries,
}

/// Runs `program` for the named datagrams of a node beside the kernel. If that fails, the worker does its work.
pub(crate) fn chain(
    program: KernelProgram,
    diversion: &mut Diversion,
    config: &Config,
) -> Result<(), StartError> {
    match diversion.set_fast_path(program) {
        Ok(()) => tracing::info!("the kernel handles gets itself"),
        Err(error) if config.kernel_path == KernelPath::Require => return Err(error.into()),
        Err(error) => {
            tracing::warn!(%error, "the worker handles all gets: the kernel does not run the eBPF program \
                 for them")
        }
    }
    Ok(())
}

/// Runs `program` on the ports that can run it. Returns `None` if it fails, and workers can do its work.
pub(crate) fn attach(
    program: KernelProgram,
    ports: &Ports,
    names: &[(String, PortSpec)],
    pins: &Pinned,
    config: &Config,
) -> Result<Option<Kernel>, StartError> {
    let mut kernel = match Kernel::new(program, names, pins, config) {
        Err(error) if config.kernel_path != KernelPath::Require => {
            tracing::warn!(%error, "workers handle all packets: the kernel does not run the eBPF program \
                 for them");
            return Ok(None);
        }
        kernel => kernel?,
    };
    let mut runs_on = Vec::new();
    for (id, (name, _)) in ports.ids().zip(names) {
        let is_open = ports.info(id).is_some();
        if is_open && kernel.attach(ports, id, names)? {
            runs_on.push(name.as_str());
        }
    }
    kernel.maintain();
    if !runs_on.is_empty() {
        tracing::info!(ports = runs_on.join(" "), "the kernel handles gets itself");
    }
    Ok(Some(kernel))
}

impl Kernel {
    fn new(
        program: KernelProgram,
        names: &[(String, PortSpec)],
        pins: &Pinned,
        config: &Config,
    ) -> Result<Self, KernelError> {
        let rules = RuleMap { words: program.memory("rules")?, protocol: udp::PROTOCOL, fixed: Vec::new() };
        rules.write(config.functions.iter().map(|function| &function.policy));
        let is_required = config.kernel_path == KernelPath::Require;
        let mut kernel = Self {
            program,
            rules,
            is_required,
            refused: Vec::new(),
            pins: pins.clone(),
            pin_fault: None,
            retries: Retries::default(),
        };
        // If the map is too small, this fails while all ports still have the program of DPDK.
        kernel.pin_stations(names)?;
        Ok(kernel)
    }

    /// Runs the program on a port that was just opened, and returns whether it runs. Fails if the program is required, or if workers
    /// cannot take its place. Opening the port once more would not help: the old sockets of `net_af_xdp` stay bound to the interface.
    pub(crate) fn attach(
        &mut self,
        ports: &Ports,
        port: PortId,
        names: &[(String, PortSpec)],
    ) -> Result<bool, StartError> {
        let (name, device) = &names[usize::from(port.0)];
        let is_local = device.vdev_driver() == Some("net_tap") || device.is_host() || device.is_vhost();
        match self.program.attach(ports, port, device) {
            Ok(true) => Ok(self.pin_stations(names).map(|()| true)?),
            Ok(false) if self.is_required && !is_local => Err(StartError::NotInKernel(name.clone())),
            Ok(false) => Ok(false),
            Err(error) => {
                self.detach(port);
                if self.is_required || matches!(error, KernelError::NoProgram { .. }) {
                    return Err(error.into());
                }
                tracing::warn!(%error, port = name, "workers handle all packets of a port: the kernel does \
                     not run the eBPF program for it");
                Ok(false)
            }
        }
    }

    /// Takes the program from a port.
    pub(crate) fn detach(&mut self, port: PortId) {
        if let Err(error) = self.program.detach(port) {
            tracing::warn!(%error, "the XDP program cannot be told that a port is gone");
        }
    }

    /// Replaces the pinned stations, if they have changed.
    pub(crate) fn set_pins(&mut self, pins: &Pinned, names: &[(String, PortSpec)]) {
        if self.pins == *pins {
            return;
        }
        let before = std::mem::replace(&mut self.pins, pins.clone());
        before
            .keys()
            .filter(|station| !pins.contains_key(station))
            .for_each(|(vlan, mac)| _ = self.program.unpin(*vlan, *mac));
        let fault = |error| {
            format!("the XDP program does not bind all servers to their ports: {error}; restart the node")
        };
        self.pin_fault = self.pin_stations(names).err().map(fault);
        if let Some(fault) = &self.pin_fault {
            tracing::warn!("{fault}");
        }
    }

    /// Returns the changes that the program could not be given, each with a remedy.
    pub(crate) fn faults(&self) -> impl Iterator<Item = String> {
        self.pin_fault.clone().into_iter().chain(self.retries.faults())
    }

    fn pin_stations(&mut self, names: &[(String, PortSpec)]) -> Result<(), KernelError> {
        self.pins.iter().try_for_each(|((vlan, mac), port)| {
            self.program.pin(*vlan, *mac, names.get(usize::from(port.0)).map(|(_, device)| device))
        })
    }

    /// Tells the program which interfaces take its frames now.
    pub(crate) fn maintain(&mut self) {
        match self.check_interfaces() {
            Ok(()) => self.retries.succeed("interfaces"),
            Err(error) => {
                let fault =
                    format!("the XDP program cannot be told about its ports: {error}; restart the node");
                self.retries.fail("interfaces", fault);
            }
        }
    }

    fn check_interfaces(&mut self) -> Result<(), KernelError> {
        for (interface, takes_frames) in self.program.interfaces()? {
            let was_refused = self.refused.iter().position(|refused| refused == interface);
            match (takes_frames, was_refused) {
                (false, None) => {
                    tracing::warn!(
                        interface,
                        "workers send all packets to this port: it accepts none from the XDP program; if it \
                         is virtual, switch GRO on at its other end (ethtool -K INTERFACE gro on)"
                    );
                    self.refused.push(interface.to_owned());
                }
                (true, Some(index)) => {
                    tracing::info!(interface, "the kernel redirects packets to this port now");
                    self.refused.swap_remove(index);
                }
                _ => {}
            }
        }
        Ok(())
    }
}
