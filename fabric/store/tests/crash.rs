//! A process that fills a store is killed. The next one finds its chunks, and knows what is published.
#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

use std::collections::HashSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use fabric_store::{Chunk, DiskSettings, Keep, Settings, Store, Tier};
use naming::{Name, NameRef};

const FOLDER: &str = "STORE_TO_FILL";
const FIRST: &str = "STORE_FILLED_FROM";
const CAPACITY: u64 = 640 << 20;
/// The chunks that are written before each kill. Three rounds are more than the capacity.
const ROUND: usize = 250;

fn name(number: usize) -> Name {
    format!("/files/{number}").parse().unwrap()
}

fn number(name: &Name) -> usize {
    let component = name.as_name().components().last().unwrap();
    std::str::from_utf8(component.value()).unwrap().parse().unwrap()
}

fn chunk(number: usize) -> Chunk {
    let mut bytes = vec![number as u8; 1 << 20];
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    Chunk::of(bytes)
}

async fn open(folder: &Path) -> Store {
    let disks = vec![DiskSettings::new(folder.to_owned(), CAPACITY)];
    Store::open(Settings { memory: 0, disks }).await.unwrap()
}

#[tokio::test]
async fn a_killed_store_serves_what_it_had() {
    if let Some(folder) = std::env::var_os(FOLDER) {
        let first = std::env::var(FIRST).unwrap().parse().unwrap();
        return fill(&open(Path::new(&folder)).await, first).await;
    }
    let folder = tempfile::tempdir().unwrap();
    let (mut next, mut published) = (0, HashSet::new());
    for _ in 0..3 {
        let said = fill_and_kill(folder.path(), next);
        let last = *said.kept.last().unwrap();
        let store = open(folder.path()).await;
        assert!(!store.is_new());
        for number in last.saturating_sub(ROUND)..=last {
            assert_eq!(
                store.get(name(number).as_name()).await,
                Some((chunk(number), Tier::Disk)),
                "{number}"
            );
        }
        let used =
            Command::new("du").args(["-s", "--block-size=1"]).arg(folder.path()).output().unwrap().stdout;
        let used = String::from_utf8(used).unwrap();
        assert!(used.split_whitespace().next().unwrap().parse::<u64>().unwrap() <= CAPACITY, "{used}");
        published.extend(said.published);
        // A new chunk, so that there is something to tell. The process may have written and published `last + 1` without saying "kept".
        keep(&store, last + 2).await;
        let told = store.unpublished(usize::MAX).await;
        let told: HashSet<usize> = told.iter().map(|stored| number(&stored.name)).collect();
        assert!(told.is_disjoint(&published), "nothing is told twice");
        let maybe_published: HashSet<usize> = published.iter().copied().chain(said.publishing).collect();
        for stored in store.list(NameRef::default(), usize::MAX).await {
            let number = number(&stored.name);
            assert!(told.contains(&number) || maybe_published.contains(&number), "{number} is forgotten");
        }
        published = maybe_published.difference(&told).copied().collect();
        store.close().await;
        next = last + 3;
    }
}

/// What the process said before its end.
#[derive(Default)]
struct Said {
    kept: Vec<usize>,
    publishing: Vec<usize>,
    published: Vec<usize>,
}

fn fill_and_kill(folder: &Path, first: usize) -> Said {
    let mut process = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "a_killed_store_serves_what_it_had", "--nocapture"])
        .env(FOLDER, folder)
        .env(FIRST, first.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = Said::default();
    for line in BufReader::new(process.stdout.take().unwrap()).lines().map_while(Result::ok) {
        let Some((what, numbers)) = line.split_once(": ") else { continue };
        let numbers = numbers.split_whitespace().filter_map(|number| number.parse::<usize>().ok());
        match what {
            "kept" => said.kept.extend(numbers),
            "publishing" => said.publishing.extend(numbers),
            "published" => said.published.extend(numbers),
            _ => {}
        }
        if said.kept.len() == ROUND {
            process.kill().unwrap();
        }
    }
    process.wait().unwrap();
    said
}

/// Puts a chunk, and waits until it is on disk.
async fn keep(store: &Store, number: usize) {
    store.put(name(number), chunk(number), Keep::Disk);
    while store.in_memory(name(number).as_name()).is_some() {
        tokio::task::yield_now().await;
    }
}

/// Fills a store until the process is killed, and publishes some chunks.
async fn fill(store: &Store, first: usize) {
    let publish = async {
        loop {
            let names: Vec<Name> = store.unpublished(7).await.into_iter().map(|stored| stored.name).collect();
            let numbers: String = names.iter().map(|name| format!(" {}", number(name))).collect();
            println!("publishing: {numbers}");
            store.mark_published(&names).await;
            println!("published: {numbers}");
        }
    };
    let withdraw = async {
        loop {
            drop(store.leaving().await);
        }
    };
    let keep = async {
        for number in first..usize::MAX {
            keep(store, number).await;
            println!("kept: {number}");
        }
    };
    tokio::join!(publish, withdraw, keep);
}
