//! Measures what small objects cost: capacity, memory and start time. Each is a body and a record, named as the HTTP cache names them.
//!
//! ```sh
//! cargo run --release -p fabric-store --example small_objects -- /mnt/nvme/test --objects 1000000
//! ```
//! The folder is created, and deleted at the end unless `--keep` is given.
#![allow(clippy::unwrap_used, reason = "an example that cannot go on ends here")]

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Parser;
use fabric_store::{Chunk, DiskSettings, Keep, Settings, Store};
use naming::Name;

/// The node's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measures a store that is filled with small objects.
#[derive(Parser)]
struct Arguments {
    /// A folder that does not exist yet.
    folder: PathBuf,
    /// The number of objects.
    #[arg(long, default_value_t = 100_000)]
    objects: u64,
    /// The bytes of each.
    #[arg(long, default_value_t = 2000)]
    size: usize,
    /// The capacity. Default: twice the size and 4 KiB for each object, and 1 GiB.
    #[arg(long)]
    capacity_mib: Option<u64>,
    /// Chunks of 1 MiB that are put afterwards, to see the small objects leave.
    #[arg(long, default_value_t = 0)]
    large: u64,
    /// Do not delete the directory at the end, so that a node can start with these objects.
    #[arg(long)]
    keep: bool,
}

/// The length of a record.
const RECORD: usize = 400;
/// The bytes that are put before the disk must catch up.
const BURST: usize = 16 << 20;
const MIB: f64 = (1 << 20) as f64;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let Arguments { folder, objects, size, capacity_mib, large, keep } = Arguments::parse();
    fs::create_dir(&folder).expect("the folder must be new, in an existing one");
    let capacity = capacity_mib.map_or(objects * (2 * size as u64 + 4096) + (1 << 30), |mib| mib << 20);
    let disk = DiskSettings::new(folder.clone(), capacity);
    let (settings, before) = (Settings { memory: 0, disks: vec![disk] }, resident("VmRSS:"));
    let store = Store::open(settings.clone()).await.unwrap();
    println!("empty:    {:.0} MiB of memory", (resident("VmRSS:") - before) / MIB);

    let start = Instant::now();
    let chunks = (0..objects)
        .flat_map(|number| [(name(number, "v=1/seg=0"), size), (name(number, "32=record/v=1"), RECORD)]);
    let mut peak = fill(&store, &folder, chunks).await;
    let (status, seconds) = (store.status().disk.unwrap(), start.elapsed().as_secs_f64());
    let (kept, used) = (status.chunks / 2, status.used_bytes);
    println!(
        "filled:   in {seconds:.1} s; {kept} objects take {:.0} MiB, {} bytes each",
        used as f64 / MIB,
        used / kept.max(1)
    );
    println!("index:    {:.0} MiB", du(&folder.join("smartswitch-index")) as f64 / MIB);
    let mut bypasses = status.bypasses;
    drop(store);

    let start = Instant::now();
    let store = Store::open(settings.clone()).await.unwrap();
    println!("start:    {:.2} s", start.elapsed().as_secs_f64());
    store.loaded().await;
    println!("loaded:   {:.2} s", start.elapsed().as_secs_f64());
    for number in (objects - kept / 2..objects).step_by(101) {
        assert_eq!(store.get(name(number, "v=1/seg=0").as_name()).await.unwrap().0.bytes.len(), size);
    }
    peak =
        peak.max(fill(&store, &folder, (0..large).map(|number| (name(number, "v=2/seg=0"), 1 << 20))).await);
    bypasses += store.status().disk.unwrap().bypasses;
    drop(store);
    println!("folder:   {:.0} MiB at most, of {:.0} MiB", peak as f64 / MIB, capacity as f64 / MIB);
    let (memory, limit) = (resident("VmHWM:") - before, settings.disk_memory() as f64);
    println!("memory:   {:.0} MiB at most, of {:.0} MiB", memory / MIB, limit / MIB);
    println!("bypasses: {bypasses}");
    if !keep {
        fs::remove_dir_all(&folder).unwrap();
    }
}

/// Returns a name of about 210 bytes.
fn name(number: u64, suffix: &str) -> Name {
    let path =
        format!("warehouse-analytics-page-views-by-country-{}-part-{number:09}.parquet", "x".repeat(96));
    format!("/web/0123456789abcdef/{path}/0123456789abcdef/{suffix}").parse().unwrap()
}

/// Puts chunks of the given lengths. Returns the most bytes that the folder took meanwhile.
async fn fill(store: &Store, folder: &Path, chunks: impl Iterator<Item = (Name, usize)>) -> u64 {
    let (mut chunks, mut bytes, mut peak) = (chunks.peekable(), 0, 0);
    while let Some((name, length)) = chunks.next() {
        store.put(name.clone(), Chunk::of(vec![7; length]), Keep::Disk);
        bytes += length + 1024;
        if bytes >= BURST || chunks.peek().is_none() {
            while store.is_in_memory(name.as_name()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            (bytes, peak) = (0, peak.max(du(folder)));
        }
    }
    peak
}

fn du(path: &Path) -> u64 {
    let inside = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| du(&entry.path()));
    inside.sum::<u64>() + fs::metadata(path).map_or(0, |found| found.blocks() * 512)
}

/// Returns a field of `/proc/self/status` in bytes.
fn resident(field: &str) -> f64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.split(field).nth(1).and_then(|rest| rest.split_whitespace().next());
    kib.unwrap().parse::<f64>().unwrap() * 1024.0
}
