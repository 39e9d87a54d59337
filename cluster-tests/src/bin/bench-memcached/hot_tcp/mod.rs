//! Hot keys that the kernel answers, beside twemproxy and memcached itself; and what the programs cost for cold keys.
//!
//! Clients and servers are on one host, the middle box on another, with a veth between them. Each end receives in a kernel thread of its own. So the
//! middle box's processor time is that of its process and of that thread, which runs the programs and the receiving half of TCP.

mod rebound;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::bench::{cpu_time, twemproxy};
use cluster_tests::linked::{Linked, NETWORK};
use cluster_tests::load::{Closed, Keys, Order, Target, Transport, prefill};
use cluster_tests::rack::{Host, LINK, Process};
use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use serde::Serialize;

use crate::Plan;
use crate::cores::Cores;
use crate::versus::{Binary, Contender, Versus};
use rebound::Rebound;

const PORT: u16 = 11_211;
const HOT: Keys = Keys { count: 100, value_bytes: 32 };
const COLD: Keys = Keys { count: 100_000, value_bytes: 33 };
/// Connections of clients, with one request each.
const CONNECTIONS: usize = 200;
/// Time for a node to load its programs, and gets after which it tracks a connection.
const HEATING: Duration = Duration::from_secs(1);
const HEATING_GETS: u64 = 100;
/// How long an interface collects frames under load, in all arms. One core of clients cannot keep the programs busy. Without batches, the
/// figure would be the cost of waking the thread.
const MODERATION: Duration = Duration::from_micros(500);
/// How long an arm gets cold keys before the next one does. The speed of a virtual machine drifts within seconds, and short turns give all arms the
/// same share of that.
const TURN: Duration = Duration::from_millis(40);
/// Cold keys are measured this many times as long, because their differences are small.
const COLD_TIMES: u32 = 3;

/// The servers that are compared: memcached, twemproxy, a default node, and a node that caches with each value of `kernel_path`.
const ARMS: [&str; 6] = ["memcached", "twemproxy", "default", "never", "auto", "xdp"];

const SHEET: Sheet<8> = Sheet {
    title: "Gets over a link: a default node, and one that caches with each `kernel_path` (median, least..greatest)",
    arm: ("arm", "answered by"),
    figures: [
        ("hot_cpu_us", "hot, CPU us", 2),
        ("of_twemproxy", "gets per CPU s, of twemproxy", 2),
        ("sockets_cpu_us", "hot from sockets, CPU us", 2),
        ("sockets_of_twemproxy", "the same, of twemproxy", 2),
        ("light_p50_us", "one connection, p50 us", 2),
        ("cold_cpu_us", "cold, CPU us", 2),
        // CPU time for cold keys, relative to a node without the eBPF programs.
        ("cold_of_never", "cold, of never", 2),
        // The same ratio if some keys of each connection are hot (Zipf).
        ("mixed_of_never", "mixed, of never", 2),
    ],
};

#[derive(Debug, Serialize)]
pub(crate) struct Results {
    /// Gets of hot keys for each processor second, relative to twemproxy: with `kernel_path = "xdp"`, and with `"auto"`. The clients
    /// have no TCP stack.
    of_twemproxy: Option<f64>,
    auto_of_twemproxy: Option<f64>,
    pub(crate) rows: Comparison,
}

#[derive(Default)]
struct Sample {
    hot_cpu_us: f64,
    sockets_cpu_us: f64,
    light_p50_us: f64,
    cold_cpu_us: f64,
    mixed_cpu_us: f64,
}

pub(crate) fn measure(plan: &Plan, cores: &Cores) -> Result<Results, Box<dyn Error>> {
    let bar = Progress.bar("hot keys in the kernel", plan.rounds as u64);
    let mut samples: BTreeMap<&str, Rounds<Sample>> = ARMS.map(|arm| (arm, Rounds::default())).into();
    for round in 0..plan.rounds {
        for (arm, sample) in ARMS.into_iter().zip(measure_round(plan, cores)?) {
            samples.entry(arm).or_default().insert(round, sample);
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    let of_twemproxy = |arm| samples["twemproxy"].relative(&samples[arm], |sample| sample.hot_cpu_us);
    let figures = |arm: &'static str| {
        [
            samples[arm].spread(|sample| sample.hot_cpu_us),
            of_twemproxy(arm),
            samples[arm].spread(|sample| sample.sockets_cpu_us),
            samples["twemproxy"].relative(&samples[arm], |sample| sample.sockets_cpu_us),
            samples[arm].spread(|sample| sample.light_p50_us),
            samples[arm].spread(|sample| sample.cold_cpu_us),
            samples[arm].relative(&samples["never"], |sample| sample.cold_cpu_us),
            samples[arm].relative(&samples["never"], |sample| sample.mixed_cpu_us),
        ]
    };
    let rows = SHEET.fill(ARMS.map(|arm| (arm, figures(arm))));
    let median = |arm| of_twemproxy(arm).map(|spread| spread.median);
    Ok(Results { of_twemproxy: median("xdp"), auto_of_twemproxy: median("auto"), rows })
}

/// Compares the node's arms with an older binary, with clients that have sockets.
pub(crate) fn compare(versus: &mut Versus<'_>, cores: &Cores) {
    let orders = [
        ("hot", Order::zipf(HOT, 0.99, 1)),
        ("mixed", Order::zipf(COLD, 0.99, 1)),
        ("cold", Order::zipf(COLD, 0.0, 1)),
    ];
    for mode in ["default", "never", "auto", "xdp"] {
        for (keys, order) in &orders {
            versus.compare_pair(&format!("hot-tcp: {mode}, {keys} keys"), HEATING, |[old, new]| {
                // The first hosts go to the contender that ends last, because they hold the lock that makes other racks wait.
                let mut all_hosts = Linked::several(2)?;
                let mut start = |binary| -> Result<_, Box<dyn Error>> {
                    let arm = Arm::start(mode, binary, all_hosts.pop().ok_or("too few hosts")?, cores)?;
                    arm.moderate()?;
                    let load = arm.open(order, CONNECTIONS)?;
                    Ok(Contender::with_closed_loop(arm.processes.clone(), arm, load))
                };
                Ok([start(old)?, start(new)?])
            });
        }
    }
}

/// Returns a sample for each of the [`ARMS`].
fn measure_round(plan: &Plan, cores: &Cores) -> Result<[Sample; ARMS.len()], Box<dyn Error>> {
    let binary = Binary::measured()?;
    let arms: Vec<Arm> = ARMS
        .into_iter()
        .zip(Linked::several(ARMS.len())?)
        .map(|(name, hosts)| Arm::start(name, &binary, hosts, cores))
        .collect::<Result<_, _>>()?;
    let (mixed, hot, cold) =
        (Order::zipf(COLD, 0.99, 1), Order::zipf(HOT, 0.99, 1), Order::zipf(COLD, 0.0, 1));
    let mut samples: [Sample; ARMS.len()] = Default::default();
    for (arm, sample) in arms.iter().zip(&mut samples) {
        sample.light_p50_us = arm.open(&hot, 1)?.run(plan.measure)?.latency_us(0.5);
        arm.moderate()?;
    }
    let loads = arms.iter().map(|arm| arm.open(&cold, CONNECTIONS)).collect::<io::Result<_>>()?;
    let cold_cpu_us = in_turns(&arms, loads, COLD_TIMES * plan.measure)?;
    // These loads run without turns, because pauses would let hot keys cool down.
    // The first arm ends last, because it holds the lock that makes other racks wait.
    for ((arm, sample), cold_cpu_us) in arms.into_iter().zip(&mut samples).zip(cold_cpu_us).rev() {
        sample.cold_cpu_us = cold_cpu_us;
        let (spent, replies) = arm.run(&mut arm.open(&mixed, CONNECTIONS)?, plan.measure)?;
        sample.mixed_cpu_us = each_us(spent, replies);
        let mut load = arm.open(&hot, CONNECTIONS)?;
        let (spent, replies) = arm.run(&mut load, plan.measure)?;
        sample.sockets_cpu_us = each_us(spent, replies);
        sample.hot_cpu_us = arm.without_sockets(load, plan)?;
    }
    Ok(samples)
}

/// Runs each arm's load for `time`, in short turns. Returns their processor times for a request, in µs.
fn in_turns(arms: &[Arm], mut loads: Vec<Closed<'_>>, time: Duration) -> io::Result<Vec<f64>> {
    let mut sums = vec![(Duration::ZERO, 0); arms.len()];
    for _ in 0..time.as_millis().div_ceil(TURN.as_millis()) {
        for ((arm, load), sum) in arms.iter().zip(&mut loads).zip(&mut sums) {
            // The first run is not measured: it collects the replies that were left from the arm's last turn.
            load.run(TURN / 4)?;
            let (spent, replies) = arm.run(load, TURN)?;
            *sum = (sum.0 + spent, sum.1 + replies);
        }
    }
    Ok(sums.into_iter().map(|(spent, replies)| each_us(spent, replies)).collect())
}

fn each_us(spent: Duration, replies: u64) -> f64 {
    spent.as_secs_f64() * 1e6 / replies as f64
}

/// One of the [`ARMS`], on hosts of its own.
struct Arm {
    name: &'static str,
    middle_box: Process,
    _server: Process,
    /// The middle box, and the threads that receive for it.
    processes: Vec<u32>,
    hosts: Linked,
}

impl Arm {
    fn start(
        name: &'static str,
        binary: &Binary,
        hosts: Linked,
        cores: &Cores,
    ) -> Result<Self, Box<dyn Error>> {
        let server = cores.start_server(|| hosts.memcached(&hosts.clients, PORT))??;
        let middle_box = cores.start_middle_box(|| start(name, binary, &hosts))??;
        let store = if name == "memcached" { &hosts.nodes } else { &hosts.clients };
        store.run(|| {
            [HOT, COLD].into_iter().try_for_each(|keys| prefill(SocketAddrV4::new(store.address, PORT), keys))
        })?;
        receive_in_thread(&hosts.clients)?;
        let mut processes = cores.start_middle_box(|| receive_in_thread(&hosts.nodes))??;
        processes.push(middle_box.id());
        Ok(Self { name, middle_box, _server: server, processes, hosts })
    }

    /// Opens connections, and uses them until the kernel may answer on them.
    fn open<'a>(&self, order: &'a Order, sockets: usize) -> io::Result<Closed<'a>> {
        let addresses = vec![SocketAddrV4::new(self.hosts.nodes.address, PORT)];
        let target = Target { transport: Transport::Tcp, addresses, sockets };
        let mut load = self.hosts.clients.run(|| Closed::open(&target, order, sockets))?;
        let (mut replies, begun) = (0, Instant::now());
        while replies < HEATING_GETS * sockets as u64 && begun.elapsed() < 10 * HEATING {
            replies += load.run(HEATING)?.replies;
        }
        Ok(load)
    }

    /// Makes both ends of the link receive frames in batches.
    fn moderate(&self) -> Result<(), Box<dyn Error>> {
        for host in [&self.hosts.clients, &self.hosts.nodes] {
            set(host, "gro_flush_timeout", MODERATION.as_nanos())?;
            set(host, "napi_defer_hard_irqs", 4)?;
        }
        Ok(())
    }

    fn spent(&self) -> Duration {
        self.processes.iter().filter_map(|process| cpu_time::of(*process)).sum()
    }

    /// Returns how many requests the node's eBPF programs have answered. `None` if the server under test uses no such programs.
    fn answered_in_kernel(&self) -> Result<Option<u64>, Box<dyn Error>> {
        if !matches!(self.name, "auto" | "xdp") {
            return Ok(None);
        }
        Ok(Some(self.hosts.kernel_path(PORT)?["answered"].as_u64().ok_or("the status has no `answered`")?))
    }

    /// Runs a load for `time`. Returns the arm's processor time, and the number of replies.
    fn run(&self, load: &mut Closed<'_>, time: Duration) -> io::Result<(Duration, u64)> {
        let before = self.spent();
        let replies = load.run(time)?.replies;
        Ok((self.spent().saturating_sub(before), replies))
    }

    /// Hands the connections of a load to clients without a TCP stack. Returns the processor time for a request, in µs.
    fn without_sockets(self, mut load: Closed<'_>, plan: &Plan) -> Result<f64, Box<dyn Error>> {
        let name = self.name;
        let rebound = Rebound::attach(&self.hosts.clients, &mut load)?;
        thread::sleep(plan.warm_up);
        let in_kernel_before = self.answered_in_kernel()?;
        let (before, first) = (self.spent(), rebound.replies()?);
        thread::sleep(plan.measure);
        let (spent, last) = (self.spent().saturating_sub(before), rebound.replies()?);
        let replies = last.values().sum::<u64>() - first.values().sum::<u64>();
        // The clients never retransmit, so a stalled connection stays stalled. One that still gets replies was alive during the measurement.
        thread::sleep(plan.warm_up);
        let live = rebound.replies()?.iter().filter(|(port, count)| last.get(port) != Some(count)).count();
        if live < CONNECTIONS * 9 / 10 {
            return Err(format!("{name} answers only {live} of the clients without a TCP stack").into());
        }
        if in_kernel_before.is_some() && self.answered_in_kernel()? == in_kernel_before {
            return Err(format!("the kernel has answered nothing:\n{}", self.middle_box.log_tail()).into());
        }
        Ok(each_us(spent, replies))
    }
}

fn start(arm: &str, binary: &Binary, hosts: &Linked) -> Result<Process, Box<dyn Error>> {
    let [listen, server] = [&hosts.nodes, &hosts.clients].map(|host| SocketAddrV4::new(host.address, PORT));
    let pool = |keys: &str| {
        format!(
            "[[pool]]\nname = \"web\"\nlisten = \"{listen}\"\nclients = [\"{NETWORK}\"]\n{keys}\n\
             server = [{{ name = \"{server}\" }}]\n"
        )
    };
    Ok(match arm {
        "memcached" => hosts.memcached(&hosts.nodes, PORT)?,
        "twemproxy" => {
            let file = hosts.path("twemproxy.yml");
            fs::write(&file, twemproxy::config(listen, [server]))?;
            hosts.serve(&hosts.nodes, PORT, "nutcracker", &["-c", &file.display().to_string()])?
        }
        "default" => hosts.node_of(&binary.path, PORT, &pool(binary.uncached_pool()))?,
        mode => {
            let pool = pool("coherence = \"node\"\nhot_threshold = 32");
            hosts.node_of(&binary.path, PORT, &format!("[proxy]\nkernel_path = \"{mode}\"\n{pool}"))?
        }
    })
}

fn set(host: &Host, setting: &str, value: u128) -> Result<(), Box<dyn Error>> {
    host.exec("sh", &["-c", &format!("echo {value} > /sys/class/net/{LINK}/{setting}")])?;
    Ok(())
}

/// Has a host's link receive in kernel threads, on the cores of the caller. Returns their ids.
fn receive_in_thread(host: &Host) -> Result<Vec<u32>, Box<dyn Error>> {
    let all = || -> io::Result<BTreeSet<u32>> {
        let ids =
            fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let name = |id: &u32| fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
        Ok(ids.filter(|id| name(id).starts_with(&format!("napi/{LINK}"))).collect())
    };
    let before = all()?;
    set(host, "threaded", 1)?;
    let threads: Vec<u32> = all()?.difference(&before).copied().collect();
    for thread in &threads {
        sched_setaffinity(Pid::from_raw(*thread as i32), &sched_getaffinity(Pid::from_raw(0))?)?;
    }
    if threads.is_empty() { Err("the kernel's threads cannot be seen from here".into()) } else { Ok(threads) }
}
