//! Measures how fast chunks of 1 MiB are written to disk, and read back and verified. Nothing stays in memory.
//!
//! ```sh
//! cargo run --release -p fabric-store --example disk_throughput -- /mnt/nvme/test --gib 4
//! ```
//! The folder is created, and deleted at the end.
#![allow(clippy::unwrap_used, reason = "an example that cannot go on ends here")]

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use fabric_store::{Chunk, DiskSettings, Keep, Settings, Store};
use naming::Name;
use nix::sys::resource::{UsageWho, getrusage};

/// Measures the throughput of a store on a disk.
#[derive(Parser)]
struct Arguments {
    /// A folder that does not exist yet.
    folder: PathBuf,
    /// How much is written, and how much is read.
    #[arg(long, default_value_t = 4)]
    gib: usize,
    /// Chunks that are read at the same time.
    #[arg(long, default_value_t = 8)]
    readers: usize,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

const CHUNK: usize = 1 << 20;
/// Chunks that wait to be written. The store refuses more than 64 MiB.
const WAITING: u64 = 32;

#[tokio::main]
async fn main() {
    let arguments = Arguments::parse();
    std::fs::create_dir(&arguments.folder).expect("the folder must be new, in an existing one");
    let count = arguments.gib * 1024;
    let capacity = (count * CHUNK) as u64 * 11 / 10 + (1 << 30);
    let disks = vec![DiskSettings::new(arguments.folder.clone(), capacity)];
    let store = Store::open(Settings { memory: 0, disks }).await.unwrap();

    let write = measure(count, write(&store, count)).await;
    let read = measure(count, read(&store, count, arguments.readers)).await;
    store.close().await;
    std::fs::remove_dir_all(&arguments.folder).unwrap();
    if arguments.json {
        println!("{}", serde_json::json!({ "write": write.to_json(), "read": read.to_json() }));
    } else {
        write.print("write");
        read.print("read and verify");
    }
}

async fn write(store: &Store, count: usize) {
    let bytes: Vec<u8> = (0..CHUNK).map(|index| (index * 7 + index / 251) as u8).collect();
    let chunk = Chunk::of(bytes);
    // Copies of the chunk have its checksums, so that only the disk is measured.
    chunk.checksums();
    for number in 0..count {
        while number as u64 - store.status().counters.written >= WAITING {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        store.put(name(number), chunk.clone(), Keep::Disk);
    }
    while store.status().counters.written < count as u64 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn read(store: &Store, count: usize, readers: usize) {
    let tasks: Vec<_> = (0..readers)
        .map(|reader| {
            let store = store.clone();
            tokio::spawn(async move {
                for index in (reader..count).step_by(readers) {
                    // Neighbours on disk are not read one after the other.
                    let number = index * 7919 % count;
                    store.get(name(number).as_name()).await.expect("each chunk was written");
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

fn name(number: usize) -> Name {
    format!("/files/throughput/v=1/seg={number}").parse().unwrap()
}

struct Measured {
    gb_per_second: f64,
    cpu_seconds_per_gb: f64,
}

impl Measured {
    fn to_json(&self) -> serde_json::Value {
        serde_json::json!({ "gb_per_second": self.gb_per_second, "cpu_seconds_per_gb": self.cpu_seconds_per_gb })
    }

    fn print(&self, what: &str) {
        let Self { gb_per_second, cpu_seconds_per_gb } = self;
        println!("{what:16} {gb_per_second:.2} GB/s, {cpu_seconds_per_gb:.2} CPU seconds per GB");
    }
}

async fn measure(count: usize, work: impl Future<Output = ()>) -> Measured {
    let (start, cpu) = (Instant::now(), cpu_seconds());
    work.await;
    let gb = (count * CHUNK) as f64 / 1e9;
    Measured {
        gb_per_second: gb / start.elapsed().as_secs_f64(),
        cpu_seconds_per_gb: (cpu_seconds() - cpu) / gb,
    }
}

fn cpu_seconds() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    [usage.user_time(), usage.system_time()]
        .iter()
        .map(|time| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6)
        .sum()
}
