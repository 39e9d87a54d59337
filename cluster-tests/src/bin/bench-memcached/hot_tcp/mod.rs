//! Hot keys that the kernel answers, beside twemproxy and memcached itself; and what the programs cost for cold keys.
//!
//! Clients and servers are on one host, the middle box on another, with a veth between them. Each end receives in a kernel thread of its own. So the
//! middle box's processor time is that of its process and of that thread, which runs the programs and the receiving half of TCP.

mod rebound;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::bench::spread::{Spread, show};
use cluster_tests::bench::table::Table;
use cluster_tests::bench::{cpu_time, twemproxy};
use cluster_tests::linked::{Linked, NETWORK};
use cluster_tests::load::{Closed, Keys, Order, Target, Transport, prefill};
use cluster_tests::rack::{Host, LINK, Process};
use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use serde::Serialize;

use crate::Plan;
use crate::cores::Cores;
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

/// The servers that are compared: memcached, twemproxy, and the node with each value of `kernel_path`.
const ARMS: [&str; 5] = ["memcached", "twemproxy", "never", "auto", "xdp"];

#[derive(Debug, Serialize)]
pub(crate) struct Results {
    /// Gets of hot keys for each processor second, relative to twemproxy: with `kernel_path = "xdp"`, and with the default. The clients
    /// have no TCP stack.
    of_twemproxy: Option<f64>,
    auto_of_twemproxy: Option<f64>,
    rows: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    arm: &'static str,
    hot_cpu_us: Option<Spread>,
    of_twemproxy: Option<Spread>,
    /// The same two figures with sockets as clients.
    sockets_cpu_us: Option<Spread>,
    sockets_of_twemproxy: Option<Spread>,
    /// The median latency of one connection.
    light_p50_us: Option<Spread>,
    cold_cpu_us: Option<Spread>,
    /// Processor time for cold keys, relative to a node without the programs.
    cold_of_never: Option<Spread>,
    /// The same if some keys of each connection are hot (Zipf).
    mixed_of_never: Option<Spread>,
}

struct Sample {
    hot_cpu_us: f64,
    sockets_cpu_us: f64,
    light_p50_us: f64,
    cold_cpu_us: f64,
    mixed_cpu_us: f64,
}

pub(crate) fn measure(plan: &Plan, cores: &Cores) -> Result<Results, Box<dyn Error>> {
    let bar = Progress.bar("hot keys in the kernel", (plan.rounds * ARMS.len()) as u64);
    let mut samples: BTreeMap<&str, Rounds<Sample>> = ARMS.map(|arm| (arm, Rounds::default())).into();
    for round in 0..plan.rounds {
        for (arm, rounds) in &mut samples {
            rounds.insert(round, sample(arm, plan, cores)?);
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    let of_twemproxy = |arm| samples["twemproxy"].relative(&samples[arm], |sample| sample.hot_cpu_us);
    let row = |arm| Row {
        arm,
        hot_cpu_us: samples[arm].spread(|sample| sample.hot_cpu_us),
        of_twemproxy: of_twemproxy(arm),
        sockets_cpu_us: samples[arm].spread(|sample| sample.sockets_cpu_us),
        sockets_of_twemproxy: samples["twemproxy"].relative(&samples[arm], |sample| sample.sockets_cpu_us),
        light_p50_us: samples[arm].spread(|sample| sample.light_p50_us),
        cold_cpu_us: samples[arm].spread(|sample| sample.cold_cpu_us),
        mixed_of_never: samples[arm].relative(&samples["never"], |sample| sample.mixed_cpu_us),
        cold_of_never: samples[arm].relative(&samples["never"], |sample| sample.cold_cpu_us),
    };
    let median = |arm| of_twemproxy(arm).map(|spread| spread.median);
    Ok(Results { of_twemproxy: median("xdp"), auto_of_twemproxy: median("auto"), rows: ARMS.map(row).into() })
}

fn sample(arm: &str, plan: &Plan, cores: &Cores) -> Result<Sample, Box<dyn Error>> {
    let hosts = Linked::build(None)?;
    let _server = cores.start_server(|| hosts.memcached(&hosts.clients, PORT))??;
    let middle_box = cores.start_middle_box(|| start(arm, &hosts))??;
    let store = if arm == "memcached" { &hosts.nodes } else { &hosts.clients };
    store.run(|| {
        [HOT, COLD].into_iter().try_for_each(|keys| prefill(SocketAddrV4::new(store.address, PORT), keys))
    })?;
    let (mixed, hot, cold) =
        (Order::zipf(COLD, 0.99, 1), Order::zipf(HOT, 0.99, 1), Order::zipf(COLD, 0.0, 1));
    let open = |order, sockets| -> std::io::Result<Closed<'_>> {
        let target = Target {
            transport: Transport::Tcp,
            addresses: vec![SocketAddrV4::new(hosts.nodes.address, PORT)],
            sockets,
        };
        let mut load = hosts.clients.run(|| Closed::open(&target, order, sockets))?;
        let (mut replies, begun) = (0, Instant::now());
        while replies < HEATING_GETS * sockets as u64 && begun.elapsed() < 10 * HEATING {
            replies += load.run(HEATING)?.replies;
        }
        Ok(load)
    };
    receive_in_thread(&hosts.clients)?;
    let mut processes = cores.start_middle_box(|| receive_in_thread(&hosts.nodes))??;
    processes.push(middle_box.id());
    let light_p50_us = open(&hot, 1)?.run(plan.measure)?.latency_us(0.5);

    for host in [&hosts.clients, &hosts.nodes] {
        set(host, "gro_flush_timeout", MODERATION.as_nanos())?;
        set(host, "napi_defer_hard_irqs", 4)?;
    }
    let spent = || processes.iter().filter_map(|process| cpu_time::of(*process)).sum::<Duration>();
    let each_us = |before, replies: u64| spent().saturating_sub(before).as_secs_f64() * 1e6 / replies as f64;
    let cpu_us = |load: &mut Closed<'_>| -> std::io::Result<f64> {
        Ok(each_us(spent(), load.run(plan.measure)?.replies))
    };
    let cold_cpu_us = cpu_us(&mut open(&cold, CONNECTIONS)?)?;
    let mixed_cpu_us = cpu_us(&mut open(&mixed, CONNECTIONS)?)?;
    let mut load = open(&hot, CONNECTIONS)?;
    let sockets_cpu_us = cpu_us(&mut load)?;

    let rebound = Rebound::attach(&hosts.clients)?;
    load.run(plan.warm_up)?;
    let (before, first) = (spent(), rebound.replies()?);
    std::thread::sleep(plan.measure);
    let replies = rebound.replies()? - first;
    let hot_cpu_us = each_us(before, replies);
    if replies == 0 {
        return Err(format!("{arm} does not answer the clients without a TCP stack").into());
    }
    if matches!(arm, "auto" | "xdp") && hosts.kernel_path(PORT)?["answered"] == 0 {
        return Err(format!("the kernel has answered nothing:\n{}", middle_box.log_tail()).into());
    }
    Ok(Sample { hot_cpu_us, sockets_cpu_us, light_p50_us, cold_cpu_us, mixed_cpu_us })
}

fn start(arm: &str, hosts: &Linked) -> Result<Process, Box<dyn Error>> {
    let [listen, server] = [&hosts.nodes, &hosts.clients].map(|host| SocketAddrV4::new(host.address, PORT));
    Ok(match arm {
        "memcached" => hosts.memcached(&hosts.nodes, PORT)?,
        "twemproxy" => {
            let file = hosts.path("twemproxy.yml");
            fs::write(&file, twemproxy::config(listen, [server]))?;
            hosts.serve(&hosts.nodes, PORT, "nutcracker", &["-c", &file.display().to_string()])?
        }
        mode => {
            let sections = format!(
                "[proxy]\nkernel_path = \"{mode}\"\n[[pool]]\nname = \"web\"\nlisten = \"{listen}\"\nclients = [\"{NETWORK}\"]\n\
                 hot_threshold = 32\nserver = [{{ name = \"{server}\" }}]\n"
            );
            hosts.node(PORT, &sections)?
        }
    })
}

fn set(host: &Host, setting: &str, value: u128) -> Result<(), Box<dyn Error>> {
    host.exec("sh", &["-c", &format!("echo {value} > /sys/class/net/{LINK}/{setting}")])?;
    Ok(())
}

/// Has a host's link receive in kernel threads, on the cores of the caller. Returns their ids.
fn receive_in_thread(host: &Host) -> Result<Vec<u32>, Box<dyn Error>> {
    let all = || -> std::io::Result<BTreeSet<u32>> {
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

/// The table a person reads.
pub(crate) fn table(results: &Results) -> Table {
    let title = "Gets over a link, with each `kernel_path` of the node (median, least..greatest)";
    let heads = [
        "answered by",
        "hot, CPU us",
        "gets per CPU s, of twemproxy",
        "hot from sockets, CPU us",
        "the same, of twemproxy",
        "one connection, p50 us",
        "cold, CPU us",
        "cold, of never",
        "mixed, of never",
    ];
    let mut table = Table::new(title, &heads);
    for row in &results.rows {
        let figures = [
            &row.hot_cpu_us,
            &row.of_twemproxy,
            &row.sockets_cpu_us,
            &row.sockets_of_twemproxy,
            &row.light_p50_us,
            &row.cold_cpu_us,
            &row.cold_of_never,
            &row.mixed_of_never,
        ];
        table.row([row.arm.to_owned()].into_iter().chain(figures.map(|figure| show(figure.as_ref(), 2))));
    }
    table
}
