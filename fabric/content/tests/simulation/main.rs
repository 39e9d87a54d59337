//! Many nodes in one thread, on a clock of their own, with everything that goes wrong in a data centre: lost messages, dead and
//! paused nodes, damaged chunks, slow disks, full disks, a directory that is away and always a little behind.
//!
//! Each seed is another story, and the same each time. `SEEDS=1000 cargo test -p fabric-content --test simulation` runs more;
//! `SEED=17` runs one.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod crowd;

use std::time::Duration;

use content_simulation::seeds;
use content_simulation::world::{self, Faults, World, is_content_of};
use fabric_content::{FetchedFrom, OriginError};
use tokio::time::{Instant, sleep, timeout};

/// Longer than any fetch may take, with a second try at the reader's own origin.
const PATIENCE: Duration = Duration::from_secs(70);

fn simulate<T>(seed: u64, story: impl AsyncFn(fastrand::Rng) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(story(fastrand::Rng::with_seed(seed)))
}

fn run(story: impl AsyncFn(fastrand::Rng)) {
    for seed in seeds(20) {
        println!("seed {seed}");
        simulate(seed, &story);
    }
}

#[test]
fn readers_get_right_bytes_whatever_fails() {
    run(async |mut random| {
        let world = World::small(&mut random, Faults::all());
        let begins = Instant::now();
        let mut reads = Vec::new();
        while begins.elapsed() < Duration::from_secs(60) {
            world.change_something(&mut random);
            let (node, object, index) = (random.usize(..6), random.u64(..8), random.u64(..4));
            let read = world.read(node, object, index);
            reads.push(tokio::spawn(async move {
                let fetched = timeout(PATIENCE, read).await.expect("a fetch takes for ever");
                match fetched {
                    Ok(fetched) => {
                        assert!(is_content_of(&fetched, object, index), "wrong bytes");
                        true
                    }
                    Err(OriginError::Unavailable(_)) => false,
                    Err(other) => panic!("{other}"),
                }
            }));
            sleep(Duration::from_millis(random.u64(1..200))).await;
        }
        let mut served = 0;
        let all = reads.len();
        for read in reads {
            served += usize::from(read.await.unwrap());
        }
        assert!(served * 10 > all * 8, "{served} of {all} reads succeeded");

        // When all is well again, the directory knows exactly the objects that are there.
        world.heal();
        sleep(Duration::from_secs(120)).await;
        for object in 0..8 {
            for index in 0..4 {
                world.read(random.usize(..6), object, index).await.unwrap();
            }
        }
        sleep(Duration::from_secs(120)).await;
        assert_eq!(world.published(), world.on_disks());
    });
}

#[test]
fn equal_reads_ask_the_origin_once() {
    run(async |mut random| {
        let world = World::small(&mut random, Faults::none());
        let reads: Vec<_> = (0..200).map(|_| tokio::spawn(world.read(0, 1, 1))).collect();
        // A reader that goes away harms nobody.
        reads[0].abort();
        for read in reads.into_iter().skip(1) {
            assert!(is_content_of(&read.await.unwrap().unwrap(), 1, 1));
        }
        assert_eq!(world.origin_reads(), 1);
    });
}

#[test]
fn the_nearest_copy_answers() {
    run(async |mut random| {
        let world = World::small(&mut random, Faults::none());
        // Nodes 0 and 1 are one rack, 2 and 3 the next.
        assert_eq!(world.read(0, 1, 1).await.unwrap().from, FetchedFrom::Origin);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(world.read(2, 1, 1).await.unwrap().from, FetchedFrom::Node(world::id(0)));
        sleep(Duration::from_secs(3)).await;
        assert_eq!(world.read(3, 1, 1).await.unwrap().from, FetchedFrom::Node(world::id(2)));
        assert_eq!(world.read(3, 1, 1).await.unwrap().from, FetchedFrom::Memory);
        assert_eq!(world.origin_reads(), 1);
    });
}

#[test]
fn a_paused_node_delays_a_read_by_about_a_second() {
    run(async |mut random| {
        let world = World::small(&mut random, Faults::none());
        world.read(0, 1, 1).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        world.pause(0);
        let asked = Instant::now();
        assert_eq!(world.read(1, 1, 1).await.unwrap().from, FetchedFrom::Origin);
        assert!(asked.elapsed() < Duration::from_millis(1500), "{:?}", asked.elapsed());
    });
}

#[test]
fn an_origin_that_hangs_holds_up_no_other() {
    run(async |mut random| {
        let world = World::small(&mut random, Faults::none());
        world.read_silent_origin(0, 1000);
        sleep(Duration::from_secs(1)).await;
        let asked = Instant::now();
        world.read(0, 1, 1).await.unwrap();
        assert!(asked.elapsed() < Duration::from_secs(1), "{:?}", asked.elapsed());
    });
}

#[test]
fn a_node_without_a_disk_serves_its_peers() {
    run(async |mut random| {
        let world = World::new(&mut random, Faults::none(), world::racks_of_two(), 0);
        world.read(0, 1, 1).await.unwrap();
        sleep(Duration::from_secs(60)).await;
        assert_eq!(world.read(4, 1, 1).await.unwrap().from, FetchedFrom::Node(world::id(0)));
        assert!(world.published().is_empty());
    });
}

#[test]
fn nodes_of_an_earlier_release_are_no_arbiters() {
    run(async |mut random| {
        let world = World::small(&mut random, Faults::none());
        (2..6).for_each(|node| world.make_old(node));
        for object in 0..8 {
            let (first, second) = tokio::join!(world.read(0, object, 0), world.read(1, object, 0));
            assert!(first.is_ok() && second.is_ok());
        }
        assert_eq!(world.origin_reads(), 8);
    });
}

#[test]
fn nodes_that_join_learn_of_the_copies_in_memory() {
    run(async |mut random| {
        let world = World::new(&mut random, Faults::none(), world::racks_of_two(), 0);
        tokio::spawn(world.nodes()[0].content.routes().cloned().unwrap().hand_over());
        (2..6).for_each(|node| world.pause(node));
        sleep(Duration::from_secs(60)).await;
        for object in 0..3 {
            world.read(0, object, 1).await.unwrap();
        }
        sleep(Duration::from_secs(3)).await;
        world.heal();
        sleep(Duration::from_secs(1)).await;
        for object in 0..3 {
            assert_eq!(world.read(4, object, 1).await.unwrap().from, FetchedFrom::Node(world::id(0)));
        }
    });
}
