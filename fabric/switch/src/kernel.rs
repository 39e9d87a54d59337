//! The program that the kernel runs on ports of `net_af_xdp`.

use std::sync::atomic::AtomicU64;

use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::MacAddr;
use fabric_dpdk::{KernelError, KernelProgram, PortSpec, Ports, TrafficCounters};

use crate::config::{Config, KernelPath};
use crate::external;
use crate::path::StartError;

/// The program on its ports. It is to be dropped after the workers have stopped: without it they get no packets.
pub(crate) struct Kernel {
    program: KernelProgram,
    pub(crate) traffic: TrafficCounters,
    /// The rules of external functions.
    pub(crate) rules: &'static [AtomicU64],
    /// Interfaces that took no redirected frames when they were last checked.
    refused: Vec<String>,
    /// The stations that are always at one port, with their VLANs.
    pins: Vec<(u16, MacAddr, PortId)>,
}

/// Runs `program` on the ports that can run it. If this fails, ports may get no packets until they are opened again.
pub(crate) fn attach(
    mut program: KernelProgram,
    ports: &Ports,
    names: &[(String, PortSpec)],
    pins: &[(u16, MacAddr, PortId)],
    config: &Config,
) -> Result<Kernel, StartError> {
    let traffic = program.traffic()?;
    let rules = program.memory("rules")?;
    external::kernel::write(rules, config.functions.iter().map(|function| &function.policy));
    let mut runs_on = Vec::new();
    for (id, (name, device)) in ports.ids().zip(names) {
        let is_local = device.vdev_driver() == Some("net_tap") || device.is_host() || device.is_vhost();
        match program.attach(ports, id, device)? {
            true => runs_on.push(name.as_str()),
            false if config.kernel_path == KernelPath::Require && !is_local => {
                return Err(StartError::NotInKernel(name.clone()));
            }
            false => {}
        }
    }
    let mut kernel = Kernel { program, traffic, rules, refused: Vec::new(), pins: pins.to_vec() };
    kernel.pin_stations(names)?;
    kernel.check_interfaces()?;
    if !runs_on.is_empty() {
        tracing::info!(ports = runs_on.join(" "), "the kernel handles gets itself");
    }
    Ok(kernel)
}

impl Kernel {
    /// Runs the program on a port that was opened again. If this fails, the port may get no packets until it is opened once more.
    pub(crate) fn attach(
        &mut self,
        ports: &Ports,
        port: PortId,
        names: &[(String, PortSpec)],
    ) -> Result<(), KernelError> {
        self.program.attach(ports, port, &names[usize::from(port.0)].1)?;
        self.pin_stations(names)
    }

    /// Takes the program from a port that is about to be closed.
    pub(crate) fn detach(&mut self, port: PortId) {
        if let Err(error) = self.program.detach(port) {
            tracing::warn!(%error, "the program in the kernel cannot be told that a port is gone");
        }
    }

    fn pin_stations(&mut self, names: &[(String, PortSpec)]) -> Result<(), KernelError> {
        self.pins.iter().try_for_each(|(vlan, mac, port)| {
            self.program.pin(*vlan, *mac, names.get(usize::from(port.0)).map(|(_, device)| device))
        })
    }

    /// Tells the program which interfaces take its frames now.
    pub(crate) fn maintain(&mut self) {
        if let Err(error) = self.check_interfaces() {
            tracing::warn!(%error, "the program in the kernel cannot be told about its ports");
        }
    }

    fn check_interfaces(&mut self) -> Result<(), KernelError> {
        for (interface, takes_frames) in self.program.interfaces()? {
            let was_refused = self.refused.iter().position(|refused| refused == interface);
            match (takes_frames, was_refused) {
                (false, None) => {
                    tracing::warn!(
                        interface,
                        "workers send all packets to this port: it takes none from the kernel's program; if it is virtual, switch GRO on at \
                         its other end (ethtool -K INTERFACE gro on)"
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
