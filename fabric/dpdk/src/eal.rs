//! The environment abstraction layer: DPDK's memory, devices and cores, started once per process.

use crate::errno::Errno;
use crate::files::CloseOnExec;
use crate::huge_pages::free_huge_pages_mib;
use crate::mempool::PoolConfig;
use crate::spec::PortSpec;
use fabric_dataplane::io::HugePages;
use fabric_dpdk_sys as sys;
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use std::ffi::CString;
use std::os::raw::{c_char, c_int};
use std::sync::atomic::{AtomicBool, Ordering};

/// The memory that DPDK needs beside a pool, for its ports and queues.
const OTHER_MIB: u32 = 64;

/// How DPDK is started.
#[derive(Clone, Debug)]
pub struct EalOptions {
    /// Where its memory comes from.
    pub huge_pages: HugePages,
    /// The minimum of memory that it takes at the start, in MiB. With huge pages it takes more later if it needs more.
    pub memory_mib: u32,
    /// A pool that will be made. DPDK takes enough memory for it.
    pub pool: Option<PoolConfig>,
    /// Ports that will be opened. Of the machine's PCI devices, only those named here are touched.
    pub ports: Vec<PortSpec>,
}

impl Default for EalOptions {
    fn default() -> Self {
        Self { huge_pages: HugePages::Auto, memory_mib: 256, pool: None, ports: Vec::new() }
    }
}

impl EalOptions {
    /// The defaults, for these ports.
    pub fn for_ports(specs: &[PortSpec]) -> Self {
        Self { ports: specs.to_vec(), ..Self::default() }
    }

    /// Returns the memory that DPDK takes at the start, in MiB.
    pub fn wanted_mib(&self, has_huge_pages: bool) -> u32 {
        let needed = self.pool.map_or(0, |pool| pool.memory_mib(has_huge_pages).saturating_add(OTHER_MIB));
        self.memory_mib.max(needed)
    }

    /// Returns whether a port of `net_af_xdp` gets huge pages if enough are free.
    ///
    /// Such a port can lose frames in zero-copy mode. An IOMMU that translates maps each 4 KiB of the UMEM by itself, and Linux
    /// discards the buffers that cross such a border. On ordinary pages, no buffer does.
    pub fn exposes_xdp_to_huge_pages(&self) -> bool {
        self.wants_huge_pages() && self.ports.iter().any(PortSpec::is_xdp)
    }

    fn wants_huge_pages(&self) -> bool {
        // A PCI device may not open on ordinary pages: they have no physical addresses for UIO, and each takes one of vfio's
        // limited DMA mappings. `net_virtio_user` shares the files of its huge pages with its back end.
        let needs_them =
            |port: &PortSpec| !port.nics().is_empty() || port.vdev_driver() == Some("net_virtio_user");
        match self.huge_pages {
            HugePages::Never => false,
            HugePages::Auto => !self.ports.iter().any(PortSpec::is_xdp) || self.ports.iter().any(needs_them),
            HugePages::Require => true,
        }
    }

    /// Whether memory will come from huge pages.
    fn takes_huge_pages(&self, free_mib: u64) -> Result<bool, EalError> {
        let wanted_mib = self.wanted_mib(true);
        let enough = free_mib >= u64::from(wanted_mib);
        if self.huge_pages == HugePages::Require && !enough {
            return Err(EalError::HugePages { wanted_mib, free_mib });
        }
        Ok(enough && self.wants_huge_pages())
    }

    /// The command line that `rte_eal_init` parses.
    ///
    /// `--in-memory`, or `--no-shconf` as that is for huge pages only: nothing on disk, no second process; registering
    /// threads needs that. `--no-telemetry`: DPDK's own socket answers to anyone who can open it.
    ///
    /// `rte_eal_init` moves the calling thread to `own_cores`.
    fn arguments(&self, huge_pages: bool, own_cores: &[usize]) -> Vec<String> {
        let cores = own_cores.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
        let mut arguments: Vec<String> =
            ["fabric", "--no-telemetry", "--log-level", "warning"].map(str::to_owned).into();
        arguments.extend(["--lcores".into(), format!("0@({cores})")]);
        arguments.extend(["-m".into(), self.wanted_mib(huge_pages).to_string()]);
        let memory: &[&str] = if huge_pages { &["--in-memory"] } else { &["--no-huge", "--no-shconf"] };
        arguments.extend(memory.iter().copied().map(str::to_owned));
        let pci: Vec<_> = self.ports.iter().flat_map(PortSpec::nics).collect();
        if pci.is_empty() {
            arguments.push("--no-pci".into());
        }
        arguments.extend(pci.into_iter().flat_map(|spec| ["-a".into(), spec.device_string().into()]));
        arguments
    }
}

/// DPDK did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EalError {
    /// [`Eal::init`] was called before in this process, with or without success.
    #[error("DPDK can be started once per process, and an earlier call already did or failed to")]
    AlreadyStarted,
    /// [`HugePages::Require`], and too few are free.
    #[error(
        "DPDK was asked to take {wanted_mib} MiB of huge pages, {free_mib} MiB are free: \
         raise the number in /sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages, or allow ordinary pages"
    )]
    HugePages {
        /// MiB asked for.
        wanted_mib: u32,
        /// MiB free.
        free_mib: u64,
    },
    /// The calling thread's cores cannot be read.
    #[error("the cores of the calling thread: {0}")]
    Affinity(nix::Error),
    /// `rte_eal_init` failed.
    #[error(
        "DPDK does not start: {errno} (command line: {command_line}). It says more on standard error; \
         it needs root or access to huge pages and devices"
    )]
    Init {
        /// Its reason.
        errno: Errno,
        /// What it was given.
        command_line: String,
    },
}

/// Proof that DPDK runs in this process. It runs until the process ends.
#[derive(Clone, Copy, Debug)]
pub struct Eal(());

static STARTED: AtomicBool = AtomicBool::new(false);

impl Eal {
    /// Starts DPDK. The calling thread keeps its cores.
    ///
    /// # Errors
    /// [`EalError`]. Too few huge pages is found before anything is started, so other options can be tried; after any other
    /// error DPDK cannot be started in this process any more.
    pub fn init(options: &EalOptions) -> Result<Self, EalError> {
        let huge_pages = options.takes_huge_pages(free_huge_pages_mib())?;
        let affinity = sched_getaffinity(Pid::from_raw(0)).map_err(EalError::Affinity)?;
        let arguments = options.arguments(huge_pages, &cores_of(&affinity));
        if STARTED.swap(true, Ordering::SeqCst) {
            return Err(EalError::AlreadyStarted);
        }
        let _files = CloseOnExec::begin();
        start(&arguments).map_err(|errno| EalError::Init { errno, command_line: arguments.join(" ") })?;
        Ok(Self(()))
    }

    /// Returns the EAL that the unit tests share.
    #[cfg(test)]
    pub(crate) fn of_tests() -> Self {
        static EAL: std::sync::OnceLock<Eal> = std::sync::OnceLock::new();
        let options = EalOptions {
            huge_pages: HugePages::Never,
            pool: Some(tests::LARGE_POOL),
            ..EalOptions::default()
        };
        *EAL.get_or_init(|| Self::init(&options).unwrap())
    }
}

fn cores_of(set: &CpuSet) -> Vec<usize> {
    (0..CpuSet::count()).filter(|&core| set.is_set(core).unwrap_or(false)).collect()
}

fn start(arguments: &[String]) -> Result<(), Errno> {
    let strings = arguments.iter().map(|argument| CString::new(argument.as_str()));
    let strings = strings.collect::<Result<Vec<_>, _>>().map_err(|_| Errno(nix::Error::EINVAL as i32))?;
    let mut pointers: Vec<*mut c_char> = strings.into_iter().map(CString::into_raw).collect();
    let count = pointers.len() as c_int;
    pointers.push(std::ptr::null_mut());
    // The EAL may keep what it was given and permute the array, so both stay for the process's life.
    let pointers = pointers.leak();
    // SAFETY: `count` valid, writable C strings and a final null, never freed; `STARTED` lets one call through.
    let parsed = unsafe { sys::rte_eal_init(count, pointers.as_mut_ptr()) };
    if parsed < 0 { Err(Errno::last()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The buffers of a switch with 16 ports.
    pub(super) const LARGE_POOL: PoolConfig = PoolConfig { packets: 70 * 1024, data_room_bytes: 2048 };

    #[test]
    fn arguments_name_only_the_pci_devices_of_the_ports() {
        let specs = ["0000:03:00.0,mprq_en=1", "net_null0"].map(|text| text.parse().unwrap());
        let arguments = EalOptions::for_ports(&specs).arguments(true, &[0, 3]).join(" ");
        assert_eq!(
            arguments,
            "fabric --no-telemetry --log-level warning --lcores 0@(0,3) -m 256 --in-memory -a 0000:03:00.0,mprq_en=1"
        );
        let arguments = EalOptions::for_ports(&specs[1..]).arguments(false, &[0]).join(" ");
        assert!(arguments.ends_with("--lcores 0@(0) -m 256 --no-huge --no-shconf --no-pci"), "{arguments}");
    }

    #[test]
    fn a_large_pool_fits_into_ordinary_pages() {
        assert!(LARGE_POOL.memory_mib(true) < LARGE_POOL.memory_mib(false));
        crate::Mempool::create(Eal::of_tests(), &LARGE_POOL).unwrap();
    }

    #[test]
    fn af_xdp_takes_ordinary_pages_unless_huge_ones_are_needed() {
        const XDP: &str = "net_af_xdp0,iface=eth1";
        let decide = |huge_pages, devices: &[&str]| {
            let ports = devices.iter().map(|device| device.parse().unwrap()).collect();
            let options = EalOptions { huge_pages, ports, ..EalOptions::default() };
            (options.takes_huge_pages(1024).unwrap(), options.exposes_xdp_to_huge_pages())
        };
        assert_eq!(decide(HugePages::Auto, &[XDP]), (false, false));
        assert_eq!(decide(HugePages::Auto, &["net_null0", XDP]), (false, false));
        assert_eq!(decide(HugePages::Require, &[XDP]), (true, true));
        for other in ["0000:03:00.0", "net_bonding0,mode=4,member=0000:03:00.0", "net_virtio_user0,path=/a"] {
            assert_eq!(decide(HugePages::Auto, &[other]), (true, false), "{other}");
            assert_eq!(decide(HugePages::Auto, &[XDP, other]), (true, true), "{other}");
            assert_eq!(decide(HugePages::Never, &[XDP, other]), (false, false), "{other}");
        }
    }

    #[test]
    fn huge_pages_are_taken_if_enough_are_free() {
        let with = |huge_pages| EalOptions { huge_pages, memory_mib: 100, ..EalOptions::default() };
        assert_eq!(with(HugePages::Auto).takes_huge_pages(100), Ok(true));
        assert_eq!(with(HugePages::Auto).takes_huge_pages(99), Ok(false));
        assert_eq!(with(HugePages::Never).takes_huge_pages(1000), Ok(false));
        assert_eq!(with(HugePages::Require).takes_huge_pages(100), Ok(true));
        let refused = with(HugePages::Require).takes_huge_pages(99).unwrap_err();
        assert_eq!(refused, EalError::HugePages { wanted_mib: 100, free_mib: 99 });
        assert!(refused.to_string().contains("hugepages-2048kB/nr_hugepages"));
    }
}
