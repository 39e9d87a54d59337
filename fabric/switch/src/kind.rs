//! Reads the configuration of the packet path and starts it.
//! Other parts hand in their packet functions here.

use std::fmt::Debug;
use std::sync::Arc;

use node_part::BoxError;
use node_part::config::Document;
use node_part::footprint::Footprint;
use node_part::kind::{About, Kind, Opening, Wiring};

use crate::external::Workers;
use crate::{Clock, Config, Functions, Switch};

/// The memory of a worker beside that of DPDK: its tables, and the chunks from which it cuts segments.
const WORKER_MIB: u64 = 128;
/// The note for a configuration that may put the buffers of `net_af_xdp` on huge pages.
#[cfg(feature = "dpdk")]
const XDP_ON_HUGE_PAGES: &str = "on huge pages, ports of net_af_xdp can lose frames behind an IOMMU that translates; \
                                 boot with `iommu=pt`, or set `huge_pages = \"never\"` if no other port needs them";

/// Returns the object through which a node configures and starts the packet path.
pub fn new() -> Box<dyn Kind> {
    Box::<PacketPath>::default()
}

/// Adds functions to the packet path. A part calls this in [`Kind::prepare`].
pub fn add_functions(wiring: &mut Wiring, functions: Arc<dyn Functions>) {
    wiring.shared.slot::<Offer>().functions.push(functions);
}

/// Notes that the old process of an upgrade works at `interface`. The packet path may then start there beside it.
pub fn succeed(wiring: &mut Wiring, interface: String) {
    wiring.shared.slot::<Offer>().predecessor = Some(interface);
}

/// Returns the clock of the packet path, or that of the kernel if there is no packet path.
pub fn clock(wiring: &mut Wiring) -> Clock {
    wiring.shared.slot::<Offer>().clock.unwrap_or_else(Clock::kernel)
}

#[derive(Default)]
pub(crate) struct Offer {
    functions: Vec<Arc<dyn Functions>>,
    clock: Option<Clock>,
    /// The interface at which the old process of an upgrade works.
    pub(crate) predecessor: Option<String>,
    /// The workers, if they have external functions.
    pub(crate) workers: Option<Workers>,
}

/// Returns the memory that DPDK takes for the ports' queues. The packets that pools hold are not known here.
fn dpdk_mib(config: &Config) -> u32 {
    #[cfg(feature = "dpdk")]
    if let Ok((options, _)) = config.memory(0) {
        return options.wanted_mib(config.huge_pages == fabric_dpdk::HugePages::Require);
    }
    config.memory_mib
}

#[derive(Default)]
struct PacketPath(Option<Arc<Switch>>);

impl Kind for PacketPath {
    fn about(&self) -> About {
        About {
            name: "dataplane",
            main_sections: &["dataplane"],
            script: include_str!("page.js"),
            ..About::default()
        }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(Config::read(document))
    }

    fn footprint(&self, document: &Document<'_>) -> Footprint {
        let mib = |config: Config| u64::from(dpdk_mib(&config)) + WORKER_MIB * config.cores.len() as u64;
        Footprint { other: Config::read(document).map_or(0, mib) << 20, ..Footprint::default() }
    }

    #[cfg(feature = "dpdk")]
    fn inspect(&self, document: &Document<'_>) {
        if let Some(config) = Config::read(document) {
            crate::beside::inspection::warn_of_firewall(document, &config);
        }
    }

    fn notes(&self, document: &Document<'_>) -> Vec<String> {
        let Some(config) = Config::read(document) else { return Vec::new() };
        let mut notes = Vec::new();
        let ports = config.ports.iter().filter(|port| port.device.trim_start().starts_with("net_af_packet"));
        let names: Vec<&str> = ports.map(|port| port.name.as_str()).collect();
        if !names.is_empty() {
            notes.push(format!(
                "ports of net_af_packet ({}) cut off TCP packets that are longer than the MTU; {}",
                names.join(", "),
                crate::OFFLOAD_REMEDY
            ));
        }
        #[cfg(feature = "dpdk")]
        if config.memory(0).is_ok_and(|(options, _)| options.exposes_xdp_to_huge_pages()) {
            notes.push(XDP_ON_HUGE_PAGES.to_owned());
        }
        #[cfg(feature = "dpdk")]
        notes.extend(config.beside.iter().flat_map(crate::beside::inspection::program_notes));
        notes
    }

    /// DPDK starts only once in a process, and before the runtime, whose threads must not inherit the cores of the workers.
    fn prepare(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        let Some(config) = Config::read(document) else { return Ok(()) };
        let functions = std::mem::take(&mut wiring.shared.slot::<Offer>().functions);
        let switch = Switch::start(config, functions, wiring)?;
        let offer = wiring.shared.slot::<Offer>();
        offer.clock = Some(switch.clock());
        offer.workers = switch.external();
        self.0 = Some(Arc::new(switch));
        Ok(())
    }

    fn open(&mut self, _: &Document<'_>, _: &mut Wiring) -> Opening {
        Ok(self.0.take().map(|switch| switch as _))
    }
}
