//! Ten times more data than memory: the node's own store beside memcached with extstore. Both get the same memory, disk and core.
//!
//! Clients use them as a cache: what is missing is stored.

use std::error::Error;
use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddrV4, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster_tests::RackError;
use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::cpu_time;
use cluster_tests::load::Zipf;
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::random::Random;
use cluster_tests::scratch::Scratch;

use crate::Plan;
use crate::cores::Cores;
use crate::versus::{Binary, Contender, Versus};

const MEMORY_MIB: u64 = 64;
/// Keys: with values of 10 KB on average, ten times the memory.
const KEYS: usize = 64_000;
/// Values have 100 B to 64 KB, each size as often as twice the size.
const VALUE_BYTES: (f64, f64) = (100.0, 65_536.0);
const CONNECTIONS: usize = 8;
/// Gets that a connection has under way.
const DEPTH: usize = 8;
const EXPONENT: f64 = 0.99;

/// Where the items are that memory has no room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Store {
    Extstore,
    SmartSwitch,
}

const STORES: [(&str, Store); 2] =
    [("memcached with extstore", Store::Extstore), ("SmartSwitch", Store::SmartSwitch)];
const SHEET: Sheet<6> = Sheet {
    title: "Ten times more data than memory, values of 100 B to 64 KB (median, least..greatest)",
    arm: ("store", "store"),
    figures: [
        ("gets_per_s", "gets/s", 0),
        ("of_extstore", "of extstore", 2),
        ("hit_ratio", "hit ratio", 3),
        ("p99_us", "p99 of 8 gets, us", 0),
        ("cpu_us_per_get", "CPU us a get", 1),
        ("memory_bytes_per_item", "memory B an item", 0),
    ],
};

/// Measures both stores in every round.
pub(crate) fn measure(plan: &Plan, cores: &Cores) -> Result<Comparison, Box<dyn Error>> {
    let mut extstore_per_s = f64::NAN;
    let binary = Binary::measured()?;
    SHEET.measure(plan.rounds, &STORES, |store, round| {
        let scratch = Scratch::new("bench-keys")?;
        let service = cores.start_middle_box(|| start(store, &binary, &scratch))??;
        let [per_s, hit_ratio, p99_us, cpu_us, memory_bytes] = sample(&service, plan, round as u64)?;
        if store == Store::Extstore {
            extstore_per_s = per_s;
        }
        Ok([per_s, per_s / extstore_per_s, hit_ratio, p99_us, cpu_us, memory_bytes])
    })
}

/// Compares the node's store with that of an older binary.
pub(crate) fn compare(versus: &mut Versus<'_>, cores: &Cores) {
    let zipf = &Zipf::new(KEYS, EXPONENT);
    versus.compare("disk: ten times more data than memory", versus.plan.measure, |binary| {
        let scratch = Scratch::new(&format!("bench-keys-{}", binary.label))?;
        let node = cores.start_middle_box(|| start(Store::SmartSwitch, binary, &scratch))??;
        let address = node.address();
        load(address, 0, &|_, next| next % KEYS, Until::Gets(KEYS))?;
        let mut seed = 0;
        Ok(Contender::new(vec![node.process_id()], (node, scratch), move |time| {
            seed += 1;
            Ok(load(address, seed, &|random, _| zipf.draw(random), Until::Over(time))?.gets)
        }))
    });
}

fn start(store: Store, binary: &Binary, scratch: &Scratch) -> Result<Service, RackError> {
    let (folder, memory) = (scratch.path(), MEMORY_MIB.to_string());
    if store == Store::Extstore {
        let external = format!("ext_path={}:1G", folder.join("extstore").display());
        return Service::memcached_with("extstore", folder, &["-m", &memory, "-o", &external]);
    }
    let (listen, admin) = (free_address()?, free_address()?);
    let disk = folder.join("keys");
    let config = format!(
        "[node]\nname = \"bench\"\n[admin]\nlisten = \"{admin}\"\n[embedded]\nlisten = \"{listen}\"\nmemory = \"{memory}MiB\"\n\
         disk = \"{}\"\ncapacity = \"1GiB\"\n",
        disk.display()
    );
    binary.start("node", folder, listen, &config)
}

/// Fills the store by using it, and then measures. Returns the figures of [`SHEET`] without the ratio.
fn sample(service: &Service, plan: &Plan, seed: u64) -> Result<[f64; 5], Box<dyn Error>> {
    let cpu = || cpu_time::of(service.process_id()).unwrap_or_default();
    let zipf = Zipf::new(KEYS, EXPONENT);
    // Every key once, and then for a while as later.
    load(service.address(), seed, &|_, next| next % KEYS, Until::Gets(KEYS))?;
    load(service.address(), seed, &|random, _| zipf.draw(random), Until::Over(plan.measure))?;
    let (cpu_before, started) = (cpu(), Instant::now());
    let mut done =
        load(service.address(), seed + 100, &|random, _| zipf.draw(random), Until::Over(3 * plan.measure))?;
    let (cpu, elapsed) = (cpu() - cpu_before, started.elapsed());
    let items = match service.stat("extstore_objects_used")? {
        Some(on_disk) => on_disk.max(service.stat("curr_items")?.unwrap_or(0)),
        None => service.stat("curr_items")?.unwrap_or(0),
    };
    done.took.sort_unstable();
    let p99 = done.took.get(done.took.len() * 99 / 100).copied().unwrap_or_default();
    Ok([
        done.gets as f64 / elapsed.as_secs_f64(),
        done.hits as f64 / done.gets as f64,
        p99.as_secs_f64() * 1e6,
        cpu.as_secs_f64() * 1e6 / done.gets as f64,
        resident_bytes(service.process_id())? as f64 / items as f64,
    ])
}

#[derive(Clone, Copy)]
enum Until {
    Gets(usize),
    Over(Duration),
}

#[derive(Default)]
struct Done {
    gets: u64,
    hits: u64,
    /// How long each round of gets took.
    took: Vec<Duration>,
}

/// Draws a key from random numbers, or from how many there were.
type Draw<'a> = dyn Fn(&mut Random, usize) -> usize + Sync + 'a;

fn load(address: SocketAddrV4, seed: u64, draw: &Draw<'_>, until: Until) -> Result<Done, Box<dyn Error>> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CONNECTIONS)
            .map(|client| {
                let (stop, share) =
                    (&stop, if let Until::Gets(gets) = until { gets / CONNECTIONS } else { usize::MAX });
                scope.spawn(move || {
                    converse(address, seed << 8 | client as u64, client * share.min(KEYS), share, draw, stop)
                })
            })
            .collect();
        if let Until::Over(length) = until {
            std::thread::sleep(length);
            stop.store(true, Ordering::Relaxed);
        }
        let mut all = Done::default();
        for client in clients {
            let done = client.join().map_err(|_| "a client panicked")??;
            (all.gets, all.hits) = (all.gets + done.gets, all.hits + done.hits);
            all.took.extend(done.took);
        }
        Ok(all)
    })
}

fn converse(
    address: SocketAddrV4,
    seed: u64,
    first: usize,
    gets: usize,
    draw: &Draw<'_>,
    stop: &AtomicBool,
) -> std::io::Result<Done> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let (mut input, mut output) = (BufReader::with_capacity(256 << 10, stream.try_clone()?), stream);
    let (mut random, mut done, filler) =
        (Random::new(seed), Done::default(), vec![b'x'; VALUE_BYTES.1 as usize]);
    let (mut line, mut value, mut missing) = (String::new(), Vec::new(), Vec::new());
    while !stop.load(Ordering::Relaxed) && (done.gets as usize) < gets {
        let keys: [usize; DEPTH] =
            std::array::from_fn(|at| draw(&mut random, first + done.gets as usize + at));
        let mut request = String::new();
        keys.iter().for_each(|key| _ = write!(request, "get key:{key:08}\r\n"));
        let sent = Instant::now();
        output.write_all(request.as_bytes())?;
        for key in keys {
            line.clear();
            input.read_line(&mut line)?;
            if line == "END\r\n" {
                missing.push(key);
                continue;
            }
            let length = value_bytes(key);
            if line != format!("VALUE key:{key:08} 0 {length}\r\n") {
                return Err(std::io::Error::other(format!("a wrong reply: {line}")));
            }
            value.resize(length + "\r\nEND\r\n".len(), 0);
            input.read_exact(&mut value)?;
            done.hits += 1;
        }
        done.took.push(sent.elapsed());
        done.gets += DEPTH as u64;
        for key in missing.drain(..) {
            let length = value_bytes(key);
            write!(output, "set key:{key:08} 0 0 {length} noreply\r\n")?;
            output.write_all(&filler[..length])?;
            output.write_all(b"\r\n")?;
        }
    }
    Ok(done)
}

/// The same for every client and program.
fn value_bytes(key: usize) -> usize {
    let (least, most) = VALUE_BYTES;
    let share = Random::new(key as u64).next() as f64 / u64::MAX as f64;
    (least * (most / least).powf(share)) as usize
}

fn resident_bytes(process: u32) -> Result<u64, Box<dyn Error>> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? * 1024)
}
