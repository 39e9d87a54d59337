//! How many gets one processor redirects or answers in the kernel.
//!
//! Client and servers are programs in the kernel, too, on the same processor. What they take is measured without the switch, and subtracted:
//! the time from get to get is T with the switch and D without it. Then a redirect costs the switch T - D. For a hit it does the work of the server,
//! so a hit costs T - D/2.

use std::error::Error;
use std::ffi::CString;
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};
use std::{fs, thread};

use aya::programs::{Xdp, XdpMode};
use aya::{Ebpf, EbpfLoader};
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::spread::Spread;
use cluster_tests::bench::table::Table;
use cluster_tests::memcached::{Command, Encoding, Item, RequestId, UdpClient, frame};
use cluster_tests::rack::{Host, LINK, Rack, SwitchProgram};
use cluster_tests::wire::{Datagram, Ethernet, FrameSender, Mac, ethertype};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use serde::Serialize;

use crate::Plan;

/// Bytes of a get.
const GET: usize = 66;
const PROGRAMS: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/flood.o"));
/// The processor that does all. The worker has the other one.
const CORE: usize = 0;
/// Gets added at each refill. Those that do not fit are dropped.
const REFILL: usize = 16;
/// Time between two refills.
const REFILL_INTERVAL: Duration = Duration::from_millis(10);
/// Keys whose values are cached: what two octal digits tell apart.
const HOT_KEYS: u32 = 64;

/// An error that threads inside a host can return.
type Failure = Box<dyn Error + Send + Sync>;

/// What was measured, in millions of gets each second.
#[derive(Debug, Serialize)]
pub(crate) struct Flood {
    /// Without a switch.
    pub(crate) direct: Spread,
    /// Redirected, without a cache.
    pub(crate) redirected: Spread,
    /// Answered from the cache.
    pub(crate) answered: Spread,
    /// What a processor could redirect if it did nothing else.
    pub(crate) redirect_capacity: Spread,
    /// What a processor could answer if it did nothing else.
    pub(crate) hit_capacity: Spread,
}

/// One way of the gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Direct,
    Redirect,
    Hit,
}

/// Measures all ways in every round.
///
/// # Errors
/// If no rack can be built, or the kernel does not take part.
pub(crate) fn measure(plan: &Plan) -> Result<Flood, Failure> {
    let bar = Progress.bar("flood", (3 * plan.rounds) as u64);
    let (mut direct, mut redirected, mut answered) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..plan.rounds {
        for (way, rates) in
            [(Way::Direct, &mut direct), (Way::Redirect, &mut redirected), (Way::Hit, &mut answered)]
        {
            rates.push(run(way, Duration::from_secs_f64(plan.capacity_seconds))?);
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    let capacity = |rates: &[f64], of_direct: f64| {
        let alone = rates.iter().zip(&direct).map(|(rate, direct)| 1.0 / (1.0 / rate - of_direct / direct));
        Spread::of(alone).ok_or("no rounds")
    };
    let (redirect_capacity, hit_capacity) = (capacity(&redirected, 1.0)?, capacity(&answered, 0.5)?);
    let spread = |rates: Vec<f64>| Spread::of(rates).ok_or("no rounds");
    Ok(Flood {
        direct: spread(direct)?,
        redirected: spread(redirected)?,
        answered: spread(answered)?,
        redirect_capacity,
        hit_capacity,
    })
}

impl Flood {
    /// `twemproxy` is its capacity, in millions of requests for a second of processor time.
    pub(crate) fn table(&self, twemproxy: Option<f64>) -> Table {
        let title = "Capacity of one core in the kernel, over veth, in millions of gets each second";
        let heads = ["path", "client, servers and switch", "switch alone", "of twemproxy for each core"];
        let mut table = Table::new(title, &heads);
        table.row(["no switch".to_owned(), self.direct.show(2), "-".to_owned(), "-".to_owned()]);
        for (name, all, alone) in [
            ("redirect, default", &self.redirected, &self.redirect_capacity),
            ("hit, with a cache, 32 B values", &self.answered, &self.hit_capacity),
        ] {
            let ratio =
                twemproxy.map_or("-".to_owned(), |capacity| format!("{:.1}", alone.median / capacity));
            table.row([name.to_owned(), all.show(2), alone.show(2), ratio]);
        }
        table
    }
}

fn run(way: Way, length: Duration) -> Result<f64, Failure> {
    let rack = Rack::builder("flood").clients(1).servers(2);
    let rack = match way {
        Way::Direct => rack.switch(SwitchProgram::Bridge),
        _ => rack.configure(move |config| {
            config.dataplane.kernel_path = "require";
            config.pool[0].auto_eject = false;
            config.pool[0].coherence = (way == Way::Hit).then_some("node");
        }),
    };
    let rack = rack.build()?;
    let mut programs = Vec::new();
    match way {
        // The other end of the client's link.
        Way::Direct => programs.push(attach(rack.switch_host(), "sw1", "server", load(&[0; GET], 0)?)?),
        Way::Redirect => {
            for server in rack.servers() {
                programs.push(attach(&server.host, LINK, "server", load(&[0; GET], 0)?)?);
            }
        }
        // The real servers have to answer what fills the cache.
        Way::Hit => fill(&rack)?,
    }
    let get = get(&rack);
    let digits = if way == Way::Hit { 2 } else { 4 };
    programs.push(attach(rack.client(0), LINK, "client", load(&get, digits)?)?);
    keep_going(&rack, &get, Duration::from_secs(1))?;
    let (before, began) = (received(rack.client(0))?, Instant::now());
    keep_going(&rack, &get, length)?;
    Ok((received(rack.client(0))? - before) / began.elapsed().as_secs_f64() / 1e6)
}

/// Packets that a host has received.
fn received(host: &Host) -> Result<f64, Failure> {
    let counters = host.run(|| fs::read_to_string("/proc/thread-self/net/dev"))?;
    let link = counters.lines().find_map(|line| line.trim_start().strip_prefix(LINK)?.strip_prefix(':'));
    Ok(link.and_then(|counted| counted.split_whitespace().nth(1)).ok_or("no counters")?.parse()?)
}

fn fill(rack: &Rack) -> Result<(), Failure> {
    rack.client(0).run(|| {
        let mut client = UdpClient::connect(rack.vip())?;
        for key in 0..HOT_KEYS {
            let set = Command::Set(Item::new(0, [b'x'; 32]));
            client.execute(Encoding::Text, format!("flood-{key:04o}").as_bytes(), &set)?;
        }
        Ok(())
    })
}

/// Returns the get that the client begins with. It has no checksum, because its key changes.
fn get(rack: &Rack) -> [u8; GET] {
    let client = rack.client(0);
    let get = Datagram {
        from: SocketAddrV4::new(client.address, 40_000),
        to: rack.vip(),
        id: 0,
        payload: frame(RequestId(1), 0, 1, b"get flood-0000\r\n"),
    };
    let head = Ethernet { to: Mac([2; 6]), from: client.mac, vlan: None };
    let mut get: [u8; GET] = head.frame(ethertype::IPV4, &get.packet()).try_into().unwrap_or([0; GET]);
    get[40..42].fill(0);
    get
}

fn load(get: &[u8; GET], digits: u32) -> Result<Ebpf, Failure> {
    Ok(EbpfLoader::new()
        .override_global("get", get, true)
        .override_global("digits", &digits, true)
        .load(PROGRAMS)?)
}

/// Runs a program on an interface, as long as the result lives.
fn attach(host: &Host, interface: &str, name: &str, mut loaded: Ebpf) -> Result<Ebpf, Failure> {
    let program: &mut Xdp = loaded.program_mut(name).ok_or("no such program")?.try_into()?;
    program.load()?;
    let interface = CString::new(interface)?;
    host.run(|| program.attach(&interface, XdpMode::Driver))?;
    Ok(loaded)
}

/// Keeps gets under way. Whoever sends the first one chooses the processor for all that follows.
fn keep_going(rack: &Rack, get: &[u8], length: Duration) -> Result<(), Failure> {
    rack.client(0).run(|| {
        let mut core = CpuSet::new();
        core.set(CORE)?;
        sched_setaffinity(Pid::from_raw(0), &core)?;
        let sender = FrameSender::open(rack.client(0))?;
        let began = Instant::now();
        while began.elapsed() < length {
            // Sending fails if so many are under way that the interface is full.
            (0..REFILL).for_each(|_| _ = sender.send(get));
            thread::sleep(REFILL_INTERVAL);
        }
        Ok(())
    })
}
