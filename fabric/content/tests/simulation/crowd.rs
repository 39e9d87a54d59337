//! Up to 1,000 racks read one new file. Each runs the product's [`Content`], with its read engine, routes and arbiter.
//!
//! `FULL_SIZE=1 ALL_SCENARIOS=1 cargo test -p fabric-content --test simulation crowd -- --nocapture` prints all figures.
//! The unit of time, T, is how long the whole file takes to cross the uplink of one rack.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use content_simulation::world::{CHUNK_TIME, Faults, MAX_CHUNKS, Node, World, id, is_content_of};
use fabric_content::arbiter::arbiter_of;
use fabric_content::read::Intent;
use fabric_content::{Content, OriginError};
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use test_kit::size::sized;
use tokio::time::{Instant, sleep};

const T: Duration = CHUNK_TIME.saturating_mul(MAX_CHUNKS as u32);
/// A slow link takes so many times as long.
const SLOWNESS: u32 = 10;

#[derive(Clone, Copy, Default)]
struct Scenario {
    name: &'static str,
    zones: usize,
    /// The shares of racks that are slow, and that die. Every second slow rack is slow only on its way out.
    slow: f64,
    dying: f64,
    /// The share of racks that begin up to 2 T later.
    late: f64,
    first_dies: bool,
    arbiter_dies: bool,
    /// Whether the file is in a folder of the first rack, with a tenth of the size on links with a tenth of the speed.
    is_coarse: bool,
}

const CALM: Scenario = Scenario {
    name: "calm",
    zones: 1,
    slow: 0.0,
    dying: 0.0,
    late: 0.0,
    first_dies: false,
    arbiter_dies: false,
    is_coarse: false,
};
const ALL_FAULTS: Scenario = Scenario {
    name: "all faults",
    zones: 10,
    slow: 0.05,
    dying: 0.02,
    late: 0.2,
    arbiter_dies: true,
    ..CALM
};
const SCENARIOS: [Scenario; 7] = [
    CALM,
    Scenario { name: "thin links", is_coarse: true, ..CALM },
    Scenario { name: "first dies", first_dies: true, ..CALM },
    Scenario { name: "arbiter dies", arbiter_dies: true, ..CALM },
    Scenario { name: "slow and dying", slow: 0.05, dying: 0.02, ..CALM },
    Scenario { name: "ten zones", zones: 10, ..CALM },
    ALL_FAULTS,
];

/// Times are in T, and bytes in copies of the file.
#[derive(Clone, Copy, Debug)]
struct Figures {
    median: f64,
    last: f64,
    most_sent: f64,
    origin: f64,
    into_each_zone: f64,
    /// The most requests and the most table entries of a node that is no arbiter, and of an arbiter.
    messages: [u64; 2],
    entries: [u64; 2],
}

/// Reads the file as a client's reader does, and returns how long that took.
async fn read(world: World, node: usize, content: Content, chunks: u64) -> Result<Duration, OriginError> {
    let (origin, began) = (world.object(node, 0, chunks), Instant::now());
    let mut reader = content.read(&origin, 0..origin.object().length, Intent::Whole);
    for index in 0..chunks {
        let fragment = reader.peek().await?;
        assert!(is_content_of(&fragment, 0, index));
        reader.consume(fragment.range().end);
    }
    Ok(began.elapsed())
}

async fn crowd(scenario: Scenario, racks: usize, mut random: fastrand::Rng) -> Figures {
    let (chunks, chunk_time) = match scenario.is_coarse {
        true => (MAX_CHUNKS / 10, T / (MAX_CHUNKS / 10) as u32),
        false => (MAX_CHUNKS, CHUNK_TIME),
    };
    // The first rack is sound: nothing could tell the others that its link is slow.
    let slowness: Vec<[u32; 2]> = (0..racks)
        .map(|node| match node > 0 && random.f64() < scenario.slow {
            true => [SLOWNESS, if random.bool() { SLOWNESS } else { 1 }],
            false => [1, 1],
        })
        .collect();
    let specs = slowness.iter().enumerate().map(|(node, [up, down])| {
        (format!("{}/{node}", random.usize(..scenario.zones)), chunk_time * *up, chunk_time * *down)
    });
    let specs = specs.collect();
    let world = World::new(&mut random, Faults::none(), specs, chunks as usize);
    let arbiter = arbiter_of(&world.object(0, 0, chunks).object().name, (0..racks).map(id));
    if scenario.is_coarse {
        world.set_folder(0);
    }
    let mut sound = Vec::new();
    for (node, [_, down]) in slowness.into_iter().enumerate().skip(scenario.is_coarse.into()) {
        let start = match node {
            0 => Duration::ZERO,
            _ if random.f64() < scenario.late => T.mul_f64(2.0 * random.f64()),
            _ => Duration::from_millis(random.u64(10..110)),
        };
        let dies_halfway =
            node == 0 && scenario.first_dies || Some(id(node)) == arbiter && scenario.arbiter_dies;
        let dies = (node > 0 && random.f64() < scenario.dying).then(|| start + T.mul_f64(random.f64()));
        let (dies, its_world) = (dies_halfway.then_some(T / 2).or(dies), world.clone());
        let reader = tokio::spawn(async move {
            sleep(start).await;
            read(its_world.clone(), node, its_world.nodes()[node].content.clone(), chunks).await
        });
        if let Some(at) = dies {
            let world = world.clone();
            tokio::spawn(async move {
                sleep(at).await;
                world.pause(node);
                reader.abort();
            });
        } else if down == 1 {
            sound.push(reader);
        }
    }
    let mut entries = vec![0; racks];
    while !sound.iter().all(|reader| reader.is_finished()) {
        sleep(Duration::from_secs(1)).await;
        for (most, node) in entries.iter_mut().zip(world.nodes()).filter(|(_, node)| !node.is_stopped()) {
            *most = node.content.routes().unwrap().entries().max(*most);
        }
    }
    let mut times = Vec::new();
    for reader in sound {
        times.push(reader.await.unwrap().expect("a sound rack is cut off").div_duration_f64(T));
    }
    times.sort_by(f64::total_cmp);
    let (nodes, copies) = (world.nodes(), |sent: f64| sent / chunks as f64);
    let most = |of: &dyn Fn(usize, &Node) -> u64| {
        [false, true].map(|is_arbiter| {
            let nodes =
                nodes.iter().enumerate().filter(|(_, node)| (node.claims.load(Relaxed) > 0) == is_arbiter);
            nodes.map(|(index, node)| of(index, node)).max().unwrap_or_default()
        })
    };
    Figures {
        median: times[times.len() / 2],
        last: times[times.len() - 1],
        most_sent: copies(nodes.iter().map(|node| node.up.chunks()).fold(0.0, f64::max)),
        origin: copies(world.origin_reads() as f64),
        into_each_zone: copies(nodes.iter().map(|node| node.across_zones.chunks()).sum())
            / scenario.zones as f64,
        messages: most(&|_, node| node.messages.load(Relaxed)),
        entries: most(&|index, _| entries[index]),
    }
}

/// Runs the scenarios, and checks the limits on download time and traffic, which are the same for any number of racks.
///
/// Returns the highest counts of messages and of table entries on any node other than an arbiter.
fn check(scenarios: &[Scenario], racks: usize, seeds: u64) -> (u64, u64) {
    let seeds = crate::seeds(seeds);
    println!("{racks} racks, worst of {} seeds", seeds.len());
    println!("{:16}  median    last    sent  origin    zone   messages (arbiter)   entries (arbiter)", "");
    let (mut most, mut broken) = ((0, 0), Vec::new());
    for &scenario in scenarios {
        let runs: Vec<Figures> = seeds
            .iter()
            .map(|seed| crate::simulate(*seed, async |random| crowd(scenario, racks, random).await))
            .collect();
        let worst = |of: fn(&Figures) -> f64| runs.iter().map(of).fold(0.0, f64::max);
        let [messages, entries] = [|run: &Figures| run.messages, |run: &Figures| run.entries]
            .map(|of| [0, 1].map(|kind| runs.iter().map(|run| of(run)[kind]).max().unwrap()));
        let figures = [
            worst(|run| run.median),
            worst(|run| run.last),
            worst(|run| run.most_sent),
            worst(|run| run.origin),
            worst(|run| run.into_each_zone),
        ];
        let columns: String = figures.iter().map(|figure| format!("{figure:8.2}")).collect();
        println!(
            "{:16}{columns}{:11}{:10}{:10}{:10}",
            scenario.name, messages[0], messages[1], entries[0], entries[1]
        );
        let [_, last, most_sent, origin, into_each_zone] = figures;
        let is_calm = scenario.slow + scenario.dying == 0.0 && !scenario.first_dies && !scenario.arbiter_dies;
        let longest = match scenario.name {
            "calm" => 1.2,
            "all faults" => 3.0,
            _ => 2.5,
        };
        // A folder also sends the chunks that are in flight when a stripe moves away from its node.
        let calm_origin = if scenario.is_coarse { 1.1 } else { 1.0 };
        let holds = last <= longest
            && most_sent <= if is_calm && scenario.zones == 1 { 1.2 } else { 3.0 }
            && origin <= if is_calm { calm_origin } else { 2.5 }
            && into_each_zone <= if is_calm { 1.2 } else { 2.5 };
        broken.extend((!holds).then_some(scenario.name));
        most = (most.0.max(messages[0]), most.1.max(entries[0]));
    }
    assert!(broken.is_empty(), "{broken:?}");
    most
}

#[test]
fn a_crowd_needs_little_more_than_one_transfer() {
    check(&SCENARIOS, 10, sized(3, 10));
    check(&SCENARIOS, 100, sized(1, 2));
}

#[test]
fn long_a_crowd_of_1000_racks_costs_a_node_what_a_small_one_does() {
    // 1,000 racks are slow to simulate, so only the easiest and the hardest scenario run by default.
    let scenarios: &[Scenario] = match std::env::var_os("ALL_SCENARIOS") {
        Some(_) => &SCENARIOS,
        None => &[CALM, ALL_FAULTS],
    };
    let small = check(scenarios, 10, 10);
    let large = check(scenarios, 1000, 1);
    // The logarithm of the fleet grows threefold.
    assert!(large.0 <= 3 * small.0 && large.1 <= 3 * small.1, "{small:?} {large:?}");
}

/// Pauses each node again and again, for `mean_pause` on average. A node runs for a quarter of the time.
fn starve(world: &World, mean_pause: Duration, random: &mut fastrand::Rng) {
    for node in 0..world.nodes().len() {
        let (world, mut random) = (world.clone(), random.fork());
        tokio::spawn(async move {
            loop {
                let pause = mean_pause.mul_f64(-(1.0 - random.f64()).ln());
                *world.nodes()[node].starved_until.lock().unwrap() = Instant::now() + pause;
                sleep(pause + mean_pause / 3).await;
            }
        });
    }
}

/// One rack has the file, and eleven read it. Each node pauses again and again, for `mean_pause` on average.
///
/// Returns the copies from the holder and from the origin, and the time of the last rack in seconds.
async fn starved(mean_pause: Duration, mut random: fastrand::Rng) -> [f64; 3] {
    const CHUNKS: u64 = 64;
    let specs = (0..12).map(|node| (node.to_string(), CHUNK_TIME / 10, CHUNK_TIME / 10)).collect();
    let world = World::new(&mut random, Faults::none(), specs, CHUNKS as usize);
    let read_at = |node: usize| read(world.clone(), node, world.nodes()[node].content.clone(), CHUNKS);
    read_at(0).await.unwrap();
    sleep(T).await;
    starve(&world, mean_pause, &mut random);
    let readers =
        (1..world.nodes().len()).map(|node| sleep(T.mul_f64(random.f64())).then(move |()| read_at(node)));
    let last = try_join_all(readers).await.unwrap().into_iter().max().unwrap();
    [
        world.nodes()[0].up.chunks() / CHUNKS as f64,
        world.origin_reads() as f64 / CHUNKS as f64 - 1.0,
        last.as_secs_f64(),
    ]
}

#[test]
fn a_crowd_with_starved_cpus_spares_the_holder_and_the_origin() {
    let run = |seed| crate::simulate(seed, async |random| starved(Duration::from_millis(300), random).await);
    let runs: Vec<[f64; 3]> = crate::seeds(10).into_iter().map(run).collect();
    let [holder, origin, last] =
        [0, 1, 2].map(|figure| runs.iter().map(|run| run[figure]).sum::<f64>() / runs.len() as f64);
    println!(
        "starved CPUs, means: {holder:.2} copies from the holder, {origin:.2} from the origin, {last:.1} s"
    );
    assert!(holder <= 2.5 && origin <= 0.7);
}

/// Eight racks with thin uplinks read a small file from the folder of a ninth, while all nodes are starved.
///
/// Returns the copies from the folder's node, and the most copies from a reader.
async fn starved_folder(mut random: fastrand::Rng) -> [f64; 2] {
    const CHUNKS: u64 = 12;
    let specs = (0..9).map(|node| (node.to_string(), 7 * CHUNK_TIME, CHUNK_TIME)).collect();
    let world = World::new(&mut random, Faults::none(), specs, CHUNKS as usize);
    world.set_folder(0);
    starve(&world, Duration::from_millis(300), &mut random);
    let (folder, readers) = world.nodes().split_first().unwrap();
    let reads =
        (1..).zip(readers).map(|(index, node)| read(world.clone(), index, node.content.clone(), CHUNKS));
    try_join_all(reads).await.unwrap();
    let most_sent = readers.iter().map(|node| node.up.chunks()).fold(0.0, f64::max);
    [folder.up.chunks(), most_sent].map(|chunks| chunks / CHUNKS as f64)
}

/// The limit of two copies is for one moment, so single runs exceed it in sum. Only the means are checked.
#[test]
fn a_crowd_with_starved_cpus_spares_the_node_with_the_folder() {
    let runs: Vec<[f64; 2]> =
        crate::seeds(20).into_iter().map(|seed| crate::simulate(seed, starved_folder)).collect();
    let [folder, reader] =
        [0, 1].map(|figure| runs.iter().map(|run| run[figure]).sum::<f64>() / runs.len() as f64);
    println!("starved CPUs, means: {folder:.2} copies from the folder, {reader:.2} from the busiest reader");
    assert!(folder <= 2.0 && reader <= 2.0);
}
