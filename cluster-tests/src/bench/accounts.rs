//! Divides a rack's CPU time between the middle box and the other hosts.
//!
//! A veth normally runs the receiver's network stack and eBPF programs inside the sender's system call, and Linux charges that time to the
//! sender. With threaded NAPI, the sender only queues the frame, and a kernel thread of the receiving interface does the rest. So this
//! module turns on threaded NAPI at both ends of each link. The box's time is then that of its process and of its interfaces' threads.
//!
//! A TC program runs in the thread that has received its frame, also at the bridge's own interface. A redirect only queues the frame for
//! the next host. The box's inner interfaces, such as the worker's veth, need no threads: their softirqs run in the thread that sends to them.
//!
//! The whole rack runs on one core, and the NAPI threads do not preempt the thread that wakes them. So the box gets its frames in batches,
//! as a saturated box does from a NIC, however fast the client is. It also pays for no interrupt that wakes another host's core.

use std::error::Error;
use std::time::Duration;
use std::{io, process};

use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

use super::cpu_time;
use crate::RackError;
use crate::rack::{Host, LINK, RACK_LINK, Rack, Server, command, run};

/// The core that runs the whole rack. The rack's configuration gives the node's worker the same one.
const CORE: usize = 1;

/// The box's position in its rack, which decides whose interfaces are whose.
#[derive(Clone, Copy, Debug)]
pub enum Position<'a> {
    /// The box is the rack's switch, or runs its bridge.
    Switch,
    /// The box is the node's host, and its [`RACK_LINK`] leads to a bridge on another host.
    BehindBridge,
    /// The box is one of the rack's other hosts.
    Host(&'a Host),
}

/// The process ids whose CPU time is counted.
#[derive(Debug)]
pub struct Accounts {
    /// `None` for a bridge alone.
    box_process: Option<u32>,
    /// The NAPI threads of the box's interfaces, and the core's ksoftirqd.
    box_receiving: Vec<u32>,
    /// The client, the servers, and the NAPI threads of all other interfaces.
    others: Vec<u32>,
}

/// The CPU time of each account.
#[derive(Clone, Copy, Debug)]
pub struct CpuTimes {
    /// The box's process, with its system calls.
    pub box_process: Duration,
    /// The box's kernel, from the arrival of a frame until it is queued for a socket or for a link. This includes XDP and TC programs.
    pub box_receiving: Duration,
    /// The client, the servers, and a bridge that is not on the box's host.
    pub others: Duration,
}

impl Accounts {
    /// Turns on threaded NAPI in the whole rack, and moves the box and the servers to one core.
    ///
    /// # Errors
    /// If a link cannot be set up, or if the kernel's threads are not visible, as in a container.
    pub fn open(
        rack: &Rack,
        position: Position<'_>,
        box_process: Option<u32>,
    ) -> Result<Self, Box<dyn Error>> {
        let interfaces = Interfaces::of(rack, position);
        // Only the box's own virtual interfaces still use softirqs, and ksoftirqd may take those over.
        let mut box_receiving = cpu_time::kernel_threads(&format!("ksoftirqd/{CORE}\n"))?;
        for interface in &interfaces.of_box {
            box_receiving.extend(interface.start_napi_threads()?);
        }
        let mut others = vec![process::id()];
        for interface in &interfaces.of_others {
            others.extend(interface.start_napi_threads()?);
        }
        for server in rack.servers().iter().filter_map(Server::process_id) {
            pin(server)?;
            others.push(server);
        }
        if let Some(process) = box_process {
            pin(process)?;
        }
        Ok(Self { box_process, box_receiving, others })
    }

    /// Returns the CPU times so far.
    ///
    /// # Errors
    /// If one of the processes has ended.
    pub fn read(&self) -> io::Result<CpuTimes> {
        Ok(CpuTimes {
            box_process: cpu_time::of_all(self.box_process.as_slice())?,
            box_receiving: cpu_time::of_all(&self.box_receiving)?,
            others: cpu_time::of_all(&self.others)?,
        })
    }
}

impl CpuTimes {
    /// Returns the CPU times that were spent after `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            box_process: self.box_process.saturating_sub(earlier.box_process),
            box_receiving: self.box_receiving.saturating_sub(earlier.box_receiving),
            others: self.others.saturating_sub(earlier.others),
        }
    }
}

/// Moves the calling thread to the rack's core.
///
/// # Errors
/// If the machine has only one core.
pub fn pin_this_thread() -> nix::Result<()> {
    let mut cores = CpuSet::new();
    cores.set(CORE)?;
    sched_setaffinity(Pid::from_raw(0), &cores)
}

/// Moves all threads of a process to [`CORE`].
fn pin(process: u32) -> Result<(), RackError> {
    let mut taskset = command(None, "taskset")?;
    taskset.args(["--all-tasks", "--cpu-list", "--pid", &CORE.to_string(), &process.to_string()]);
    run(&mut taskset, "").map(drop)
}

/// Both ends of all links of a rack, by their owner.
struct Interfaces {
    of_box: Vec<Interface>,
    of_others: Vec<Interface>,
}

impl Interfaces {
    fn of(rack: &Rack, position: Position<'_>) -> Self {
        let hosts: Vec<&Host> =
            rack.clients().iter().chain(rack.servers().iter().map(|server| &server.host)).collect();
        let ports_in = |namespace: &str| -> Vec<Interface> {
            hosts.iter().map(|host| Interface::new(namespace, &host.port)).collect()
        };
        let switch = rack.switch_host();
        let mut of_others: Vec<Interface> =
            hosts.iter().map(|host| Interface::new(&host.namespace, LINK)).collect();
        let of_box = match position {
            Position::Switch => ports_in(&switch.namespace),
            Position::BehindBridge => {
                // The names of a rack's namespaces differ only in the host's name at their end.
                let bridge = format!("{}bridge", switch.namespace.trim_end_matches(&switch.name));
                of_others.extend(ports_in(&bridge));
                of_others.push(Interface::new(&bridge, LINK));
                vec![Interface::new(&switch.namespace, RACK_LINK)]
            }
            Position::Host(host) => {
                of_others.extend(ports_in(&switch.namespace));
                of_others.push(Interface::new(&switch.namespace, &host.port));
                vec![Interface::new(&host.namespace, LINK)]
            }
        };
        Self { of_box, of_others }
    }
}

/// One end of a veth.
struct Interface {
    namespace: String,
    name: String,
}

impl Interface {
    fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// Lets kernel threads on [`CORE`] receive the interface's frames, and returns their process ids.
    fn start_napi_threads(&self) -> Result<Vec<u32>, Box<dyn Error>> {
        let Self { namespace, name } = self;
        // A veth receives through NAPI only if it has GRO, and if its peer has no TSO. `tx off` turns off TSO too.
        // The forms of a rack differ in the other two offloads, which must be the same for all boxes.
        let offloads = ["tx", "off", "gro", "on", "rx", "off", "gso", "off"];
        run(command(Some(namespace), "ethtool")?.args(["-K", name]).args(offloads), "")?;

        // Interfaces in other namespaces have the same name, so only the new threads are this interface's.
        let prefix = format!("napi/{name}-");
        let earlier = cpu_time::kernel_threads(&prefix)?;
        run(command(Some(namespace), "tee")?.arg(format!("/sys/class/net/{name}/threaded")), "1")?;
        let mut threads = cpu_time::kernel_threads(&prefix)?;
        threads.retain(|thread| !earlier.contains(thread));
        if threads.is_empty() {
            return Err(format!("no NAPI thread of {name} is visible: run this outside a container").into());
        }

        for thread in &threads {
            pin(*thread)?;
            run(command(None, "chrt")?.args(["--batch", "--pid", "0", &thread.to_string()]), "")?;
        }
        Ok(threads)
    }
}
