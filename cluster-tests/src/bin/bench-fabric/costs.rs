//! The CPU time of a gigabyte with a full cache: through two nodes beside two nginx with mutual TLS, and from the origin beside
//! Varnish. No cache writes to a disk, and the MTU is 1500.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_tests::bench::cpu_time;
use cluster_tests::bench::spread::Spread;
use cluster_tests::bench::table::Table;
use cluster_tests::fleet::{address, id};
use cluster_tests::nginx::Nginx;
use cluster_tests::rack::{Process, find_program, run};
use serde::Serialize;

use crate::ground::{Cache, FIRST, Ground, in_turn, random_file};
use crate::reader;
use crate::report::{NGINX, NODE, show, show_ratio};

/// The node that has the file in memory, the one that reads it from there, and one that reads from the origin.
const HOLDER: u64 = FIRST;
const READER: u64 = 2;
const ALONE: u64 = 3;
/// The node whose folder becomes a file system in memory, for the caches of nginx.
const UNUSED: u64 = 6;
/// The memory of the full caches. The file is larger.
const FULL_MIB: u64 = 96;
const FILE_MIB: u64 = 256;
const TRANSFERS: usize = 4;
const VARNISH: &str = "Varnish";
const TWO_NODES: &str = "through two caches, both ends";
const FIRST_READ: &str = "first read";

/// The results of all rounds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Costs {
    rows: BTreeMap<&'static str, BTreeMap<&'static str, Rounds>>,
    /// The busiest thread's share of a node's CPU time in four transfers at once, in percent.
    busiest_thread: BTreeMap<&'static str, Vec<f64>>,
}

#[derive(Debug, Default, Serialize)]
struct Rounds {
    gb_per_s: Vec<f64>,
    cpu_s_per_gb: Vec<f64>,
}

/// Measures all rows.
pub(crate) fn measure(files: &Path, rounds: usize) -> Result<Costs, Box<dyn Error>> {
    random_file(&files.join("large"), FILE_MIB << 20)?;
    random_file(&files.join("part"), (FILE_MIB << 20) / TRANSFERS as u64)?;
    let new_url = |file: &str| {
        let name = fastrand::u64(..).to_string();
        fs::hard_link(files.join(file), files.join(&name)).map(|()| format!("/files/{name}"))
    };
    let mut ground = Ground::new(files)?;
    run(Command::new(find_program("ip")?).args(["link", "set", "lo", "mtu", "1500"]), "")?;
    let holder = ground.node_in_memory(HOLDER, 2 * FILE_MIB * (rounds as u64 + 1), true);
    let (reader, alone) =
        (ground.node_in_memory(READER, FULL_MIB, false), ground.node_in_memory(ALONE, FULL_MIB, true));
    let (proxies, (varnish, _running)) = (Proxies::start(&mut ground)?, varnish(&ground)?);
    for cache in [&reader, &alone, &varnish] {
        reader::read(cache.address, [&new_url("large")?])?;
    }
    let mut costs = Costs::default();
    for round in 0..rounds {
        for &(program, near, far) in
            in_turn(&[(NODE, &holder, &reader), (NGINX, &proxies.near, &proxies.far)], round)
        {
            let url = new_url("large")?;
            reader::read(near.address, [&url])?;
            let fetched = ground.origin_bytes(HOLDER);
            costs.add(TWO_NODES, program, &[near, far], far, &url)?;
            if ground.origin_bytes(HOLDER) > fetched {
                return Err("the file did not come from the first node's memory".into());
            }
        }
        proxies.purge()?;
        for &(program, cache) in in_turn(&[(NODE, &alone), (VARNISH, &varnish)], round) {
            costs.add(FIRST_READ, program, &[cache], cache, &new_url("large")?)?;
        }
        let urls: Vec<String> = (0..TRANSFERS).map(|_| new_url("part")).collect::<Result<_, _>>()?;
        reader::read(holder.address, &urls)?;
        let nodes = [("sender", HOLDER), ("receiver", READER)]
            .map(|(side, node)| (side, ground.fleet.process_id(node)));
        let before = nodes.map(|(_, process)| cpu_time::of_threads(process));
        reader::measure([], TRANSFERS, |index| reader::read(reader.address, [&urls[index]]))?;
        for ((side, process), before) in nodes.into_iter().zip(before) {
            let spent = cpu_time::of_threads(process).into_iter();
            let spent: Vec<f64> = spent
                .map(|(id, now)| (now - before.get(&id).copied().unwrap_or_default()).as_secs_f64())
                .collect();
            let share = spent.iter().copied().fold(0.0, f64::max) / spent.iter().sum::<f64>();
            costs.busiest_thread.entry(side).or_default().push(100.0 * share);
        }
    }
    Ok(costs)
}

impl Costs {
    /// Reads `url` from one cache, and counts the CPU time of all that take part.
    fn add(
        &mut self,
        case: &'static str,
        program: &'static str,
        all: &[&Cache],
        from: &Cache,
        url: &String,
    ) -> std::io::Result<()> {
        let read = reader::measure(all.iter().copied(), 1, |_| reader::read(from.address, [url]))?;
        let (rounds, gigabytes) =
            (self.rows.entry(case).or_default().entry(program).or_default(), read.bytes as f64 / 1e9);
        rounds.gb_per_s.push(gigabytes / read.seconds);
        rounds.cpu_s_per_gb.push(read.cpu_s / gigabytes);
        Ok(())
    }

    pub(crate) fn tables(&self) -> [Table; 2] {
        let heads = ["case", "program", "GB/s", "CPU seconds per GB", "CPU time relative to the peer"];
        let mut costs = Table::new("CPU time with a full cache, one reader, MTU 1500", &heads);
        for (&case, programs) in &self.rows {
            let peer = programs
                .iter()
                .find(|(program, _)| **program != NODE)
                .map(|(_, rounds)| &rounds.cpu_s_per_gb);
            for (&program, Rounds { gb_per_s, cpu_s_per_gb }) in programs {
                let ratio =
                    peer.filter(|_| program == NODE).and_then(|peer| Spread::of_ratios(cpu_s_per_gb, peer));
                costs.row([
                    case.to_owned(),
                    program.to_owned(),
                    show(gb_per_s, 2),
                    show(cpu_s_per_gb, 2),
                    show_ratio(ratio.as_ref()),
                ]);
            }
        }
        let mut threads =
            Table::new("Four transfers between two nodes", &["node", "busiest thread, % of its CPU time"]);
        self.busiest_thread
            .iter()
            .for_each(|(side, shares)| threads.row([(*side).to_owned(), show(shares, 0)]));
        [costs, threads]
    }
}

/// Two nginx with large buffers and with their caches in memory. The far one reads from the near one over mutual TLS.
struct Proxies {
    near: Cache,
    far: Cache,
    folders: [PathBuf; 2],
    _running: [Nginx; 2],
}

impl Proxies {
    fn start(ground: &mut Ground) -> Result<Self, Box<dyn Error>> {
        ground.fleet.small_disk(UNUSED, (4 * FILE_MIB) << 20);
        let folders = ["near", "far"].map(|name| ground.fleet.data(UNUSED).join(name));
        let (pki, secure) = (ground.fleet.path("pki"), SocketAddr::from((address(HOLDER), 8443)));
        let (ca, certificate, key) = (
            pki.join("ca.crt"),
            pki.join(format!("{}.crt", id(HOLDER))),
            pki.join(format!("{}.key", id(HOLDER))),
        );
        let tls = |prefix| {
            format!(
                "{prefix}ssl_certificate {certificate:?}; {prefix}ssl_certificate_key {key:?}; {prefix}ssl_protocols TLSv1.3;"
            )
        };
        let listen = format!(
            "listen {secure} ssl; {} ssl_verify_client on; ssl_client_certificate {ca:?}; ssl_buffer_size 256k; output_buffers 2 256k;",
            tls("")
        );
        let verify = format!(
            "{} proxy_ssl_verify on; proxy_ssl_name {}.node.smartswitch.internal; proxy_ssl_trusted_certificate {ca:?};",
            tls("proxy_"),
            id(HOLDER)
        );
        let start = |rack: u64, folder: &Path, scheme: &str, upstream: SocketAddr, tls: &str| {
            let http = format!(
                "proxy_cache_path {folder:?} keys_zone=all:1m use_temp_path=off; upstream next {{ server {upstream}; keepalive 8; }}"
            );
            let server = format!(
                "access_log off; {tls}
                 location / {{
                   proxy_pass {scheme}://next; proxy_http_version 1.1; proxy_set_header Connection '';
                   proxy_cache all; proxy_cache_key $uri; proxy_cache_valid 200 1h;
                   proxy_buffer_size 256k; proxy_buffers 8 256k; proxy_busy_buffers_size 1m; proxy_temp_file_write_size 1m;
                 }}"
            );
            ground.start_nginx(rack, &http, &server)
        };
        let (near, first) = start(HOLDER, &folders[0], "http", ground.upstream, &listen)?;
        let (far, second) = start(READER, &folders[1], "https", secure, &verify)?;
        Ok(Self { near, far, folders, _running: [first, second] })
    }

    /// Empties both caches. nginx has no limit that it keeps to at once.
    fn purge(&self) -> std::io::Result<()> {
        self.folders
            .iter()
            .try_for_each(|folder| fs::read_dir(folder)?.try_for_each(|entry| fs::remove_file(entry?.path())))
    }
}

/// Starts Varnish with room for one file. It fails a read that does not fit.
fn varnish(ground: &Ground) -> Result<(Cache, Process), Box<dyn Error>> {
    let listen = SocketAddr::from((address(ALONE), 8003));
    let mut command = Command::new(find_program("varnishd")?);
    command
        .args(["-F", "-j", "none", "-T", "none", "-t", "3600", "-p", "nuke_limit=100000", "-n"])
        .arg(ground.fleet.path("varnish"));
    command.args([
        "-a",
        &listen.to_string(),
        "-b",
        &ground.upstream.to_string(),
        "-s",
        &format!("malloc,{}m", FILE_MIB * 5 / 4),
    ]);
    let process = Process::start("varnish", &ground.fleet.path(""), &mut command)?;
    ground.fleet.wait("a reply of Varnish", |_| reader::read(listen, &["/probe-1".to_owned()]).ok());
    Ok((Cache { address: listen, processes: process.children() }, process))
}
