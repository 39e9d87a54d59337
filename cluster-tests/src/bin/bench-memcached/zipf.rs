//! A million keys that are read by Zipf's law and sometimes written, through a default pool and through one that caches.

use std::error::Error;
use std::net::SocketAddrV4;
use std::time::Instant;

use cluster_tests::RackError;
use cluster_tests::admin::AdminClient;
use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::cpu_time;
use cluster_tests::load::prefill;
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::proxied;
use cluster_tests::scratch::Scratch;

use crate::Plan;
use crate::cores::Cores;
use crate::paced::{Clients, KEYS, Sets};
use crate::versus::{Binary, Contender, Versus};

#[derive(Clone, Copy, Debug)]
struct Load {
    exponent: f64,
    threads: usize,
    sets_percent: usize,
    /// The `hot_threshold` of a pool that caches. `None` for the default pool.
    hot_threshold: Option<u16>,
}

impl Load {
    fn start_node(
        self,
        binary: &Binary,
        admin: SocketAddrV4,
        server: &Service,
        scratch: &Scratch,
    ) -> Result<Service, RackError> {
        let listen = free_address()?;
        let cache = match self.hot_threshold {
            Some(threshold) => format!("coherence = \"node\"\nhot_threshold = {threshold}"),
            None => binary.uncached_pool().to_owned(),
        };
        let keys = format!("listen = \"{listen}\"\n{cache}");
        let pool = proxied::pool("web", &keys, "mc", [server.address()].into_iter());
        let config = format!(
            "[admin]\nlisten = \"{admin}\"\n[proxy]\nthreads = {}\nkernel_path = \"never\"\n{pool}",
            self.threads
        );
        binary.start("node", scratch.path(), listen, &config)
    }

    fn open_clients(self, node: &Service, seed: u64) -> std::io::Result<Clients> {
        Clients::open(&[node.address()], self.exponent, Sets::Percent(self.sets_percent), seed)
    }
}

/// Returns a load with 5 % sets, through a default pool.
const fn mixed(exponent: f64, threads: usize) -> Load {
    Load { exponent, threads, sets_percent: 5, hot_threshold: None }
}

/// Like [`mixed`], but the pool caches, with the default `hot_threshold`.
const fn cached(exponent: f64, threads: usize) -> Load {
    Load { hot_threshold: Some(8), ..mixed(exponent, threads) }
}

/// The last three rows compare a forwarded get with a set. Their keys are equally popular, so that hardly any is hot.
const LOADS: [(&str, Load); 11] = [
    ("Zipf 1.0, 5 % sets, 1 thread, default", mixed(1.0, 1)),
    ("Zipf 1.0, 5 % sets, 1 thread, cache", cached(1.0, 1)),
    ("Zipf 1.0, 5 % sets, 8 threads, cache", cached(1.0, 8)),
    (
        "Zipf 1.0, 5 % sets, 1 thread, cache, hot_threshold = 3",
        Load { hot_threshold: Some(3), ..mixed(1.0, 1) },
    ),
    (
        "Zipf 1.0, 5 % sets, 8 threads, cache, hot_threshold = 3",
        Load { hot_threshold: Some(3), ..mixed(1.0, 8) },
    ),
    ("Zipf 1.2, 5 % sets, 1 thread, default", mixed(1.2, 1)),
    ("Zipf 1.2, 5 % sets, 1 thread, cache", cached(1.2, 1)),
    ("Zipf 1.2, 5 % sets, 8 threads, cache", cached(1.2, 8)),
    ("uniform, only gets, 1 thread, default", Load { sets_percent: 0, ..mixed(0.0, 1) }),
    ("uniform, only gets, 1 thread, cache", Load { sets_percent: 0, ..cached(0.0, 1) }),
    ("uniform, only sets, 1 thread, default", Load { sets_percent: 100, ..mixed(0.0, 1) }),
];
const SHEET: Sheet<4> = Sheet {
    title: "A million keys of 100 bytes, 50,000 requests a second; `cache` has `coherence = \"node\"` (median, least..greatest)",
    arm: ("load", "load"),
    figures: [
        ("requests_per_s", "requests/s", 0),
        ("hit_percent", "hits, % of gets", 1),
        ("server_gets_percent", "gets at the server, % of gets", 1),
        ("cpu_us_per_request", "CPU us/request", 2),
    ],
};

pub(crate) fn measure(plan: &Plan, cores: &Cores) -> Result<Comparison, Box<dyn Error>> {
    let scratch = Scratch::new("bench-zipf")?;
    let server = cores.start_server(|| Service::memcached("mc", scratch.path()))??;
    prefill(server.address(), KEYS)?;
    let binary = Binary::measured()?;
    SHEET.measure(plan.rounds, &LOADS, |load, round| {
        let admin = free_address()?;
        let node = cores.start_middle_box(|| load.start_node(&binary, admin, &server, &scratch))??;
        let mut clients = load.open_clients(&node, round as u64)?;
        // Counts need two seconds to settle.
        clients.run(8 * plan.warm_up)?;
        let counters = || -> Result<_, Box<dyn Error>> {
            let cpu = cpu_time::of(node.process_id()).ok_or("the node has ended")?;
            Ok((
                cpu,
                server.stat("cmd_get")?.unwrap_or(0) as f64,
                AdminClient::here(admin).metrics()?.sum("hits"),
            ))
        };
        let (before, began) = (counters()?, Instant::now());
        let (requests, gets) = clients.run(4 * plan.measure)?;
        let (elapsed, after) = (began.elapsed(), counters()?);
        let percent = |count: f64| 100.0 * count / f64::from(gets.max(1));
        let cpu_us = (after.0 - before.0).as_secs_f64() * 1e6 / f64::from(requests);
        Ok([
            f64::from(requests) / elapsed.as_secs_f64(),
            percent(after.2 - before.2),
            percent(after.1 - before.1),
            cpu_us,
        ])
    })
}

/// Compares each load with an older binary.
pub(crate) fn compare(versus: &mut Versus<'_>, cores: &Cores) -> Result<(), Box<dyn Error>> {
    let loads = LOADS.map(|(name, load)| (format!("zipf: {name}"), load));
    if !loads.iter().any(|(name, _)| versus.chooses(name)) {
        return Ok(());
    }
    let scratch = Scratch::new("bench-zipf")?;
    let server = cores.start_server(|| Service::memcached("mc", scratch.path()))??;
    prefill(server.address(), KEYS)?;
    for (name, load) in loads {
        versus.compare(&name, 4 * versus.plan.warm_up, |binary| {
            let admin = free_address()?;
            let node = cores.start_middle_box(|| load.start_node(binary, admin, &server, &scratch))??;
            let mut clients = load.open_clients(&node, 0)?;
            Ok(Contender::new(vec![node.process_id()], node, move |time| Ok(clients.run(time)?.0.into())))
        });
    }
    Ok(())
}
