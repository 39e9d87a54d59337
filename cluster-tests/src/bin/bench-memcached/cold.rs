//! The CPU time for a get of a cold key with the default cache, beside that of an older binary.
//!
//! The two nodes take short turns on the same core, so that a drift of the machine's speed affects both alike.

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::cpu_time;
use cluster_tests::load::prefill;
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::proxied;
use cluster_tests::rack::smartswitch_binary;
use cluster_tests::scratch::Scratch;

use crate::Plan;
use crate::cores::Cores;
use crate::paced::{Clients, KEYS, Sets};

/// Turns of each node in a round. Together they last for four times the plan's time.
const TURNS: u32 = 40;
const SHEET: Sheet<3> = Sheet {
    title: "Gets of a million equally popular keys of 100 bytes, 50,000 a second, the default cache (median, least..greatest)",
    arm: ("old_binary", "old binary"),
    figures: [
        ("old_cpu_us_per_get", "CPU us/get, old", 2),
        ("cpu_us_per_get", "CPU us/get, new", 2),
        ("of_old", "new / old", 3),
    ],
};

/// A node, its clients, and the gets that they have sent since the warm-up.
struct Subject {
    node: Service,
    clients: Clients,
    cpu_after_warm_up: Duration,
    gets: u32,
}

pub(crate) fn measure(plan: &Plan, cores: &Cores, old: &Path) -> Result<Comparison, Box<dyn Error>> {
    let old = old.canonicalize()?;
    let new = smartswitch_binary()?;
    let old_version = String::from_utf8(Command::new(&old).arg("--version").output()?.stdout)?;
    let scratch = Scratch::new("bench-cold")?;
    let server = cores.start_server(|| Service::memcached("mc", scratch.path()))??;
    prefill(server.address(), KEYS)?;
    SHEET.measure(plan.rounds, &[(old_version.trim(), ())], |(), round| {
        let start = |name: &str, binary: &Path| -> Result<Subject, Box<dyn Error>> {
            let node = cores.start_middle_box(|| start_node(name, binary, scratch.path(), &server))??;
            let mut clients = Clients::open(&[node.address()], 0.0, Sets::Percent(0), round as u64)?;
            clients.run(4 * plan.warm_up)?;
            Ok(Subject { node, clients, cpu_after_warm_up: Duration::ZERO, gets: 0 })
        };
        let mut subjects = [start("old", &old)?, start("new", &new)?];
        for subject in &mut subjects {
            subject.cpu_after_warm_up = cpu_of(&subject.node)?;
        }
        for turn in 0..TURNS {
            // The second of two turns may find the server's items in the CPU's cache.
            for index in if turn.is_multiple_of(2) { [0, 1] } else { [1, 0] } {
                let subject = &mut subjects[index];
                subject.gets += subject.clients.run(4 * plan.measure / TURNS)?.1;
            }
        }
        let old_us = subjects[0].cpu_us_per_get()?;
        let new_us = subjects[1].cpu_us_per_get()?;
        Ok([old_us, new_us, new_us / old_us])
    })
}

impl Subject {
    fn cpu_us_per_get(&self) -> Result<f64, Box<dyn Error>> {
        let cpu = cpu_of(&self.node)?.saturating_sub(self.cpu_after_warm_up);
        Ok(cpu.as_secs_f64() * 1e6 / f64::from(self.gets))
    }
}

fn cpu_of(node: &Service) -> Result<Duration, &'static str> {
    cpu_time::of(node.process_id()).ok_or("a node has ended")
}

fn start_node(name: &str, binary: &Path, folder: &Path, server: &Service) -> Result<Service, Box<dyn Error>> {
    let listen = free_address()?;
    let admin = free_address()?;
    let pool = proxied::pool("web", &format!("listen = \"{listen}\""), "mc", [server.address()].into_iter());
    let config =
        format!("[admin]\nlisten = \"{admin}\"\n[proxy]\nthreads = 1\nkernel_path = \"never\"\n{pool}");
    let file = folder.join(format!("{name}.toml")).display().to_string();
    std::fs::write(&file, config)?;
    Ok(Service::start(name, folder, listen, binary, &["run", "--config", &file])?)
}
