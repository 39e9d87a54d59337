//! The CPU time of a first read and of a hit of 4 KB with full memory caches: on a lone node, in a fleet of three, and on nginx.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;

use crate::ground::{Cache, Ground, LEAST_MEMORY_BYTES, fresh_paths, in_turn, random_file};
use crate::idle::{self, Meter};
use crate::lone::{LoneNode, Settings};
use crate::report::{LONE_NODE, NGINX, Report};
use crate::small::{FILE_BYTES, HOT_FILES, HOT_READERS, read_hot};
use crate::{Case, reader};

const THREE_NODES: &str = "SmartSwitch, sum of three nodes";
const FILE: &str = "small";
const KEYS: &str = "honor_max_age = true";
/// The number of files that fill a node's memory.
const FULL_FILES: usize = (LEAST_MEMORY_BYTES / FILE_BYTES) as usize;
/// Maximum number of first reads in one measurement.
const NEW_FILES: usize = 900;

/// A program under test.
struct Arm {
    program: &'static str,
    /// All of its processes, with the address of the first.
    cache: Cache,
    /// The address of each of its nodes.
    addresses: Vec<SocketAddr>,
}

impl Arm {
    fn new(program: &'static str, caches: &[Cache]) -> Self {
        let addresses: Vec<_> = caches.iter().map(|cache| cache.address).collect();
        let processes = caches.iter().flat_map(|cache| cache.processes.clone()).collect();
        Self { program, cache: Cache { address: addresses[0], processes }, addresses }
    }
}

/// Measures all rows. Each cache is first filled with at most `objects` files.
pub(crate) fn measure(
    files: &Path,
    objects: usize,
    rounds: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    random_file(&files.join(FILE), FILE_BYTES)?;
    let mut ground = Ground::new(files)?;
    let fleet = ground.three_voters(KEYS);
    let settings = Settings {
        node: 4,
        memory_bytes: LEAST_MEMORY_BYTES,
        capacity_bytes: 1 << 30,
        keys: KEYS,
        environment: &[],
    };
    let lone = LoneNode::start(&ground, &settings)?;
    let nginx = ground.nginx_without_slices()?;
    let arms = [
        Arm::new(LONE_NODE, std::slice::from_ref(&lone.cache)),
        Arm::new(THREE_NODES, &fleet),
        Arm::new(NGINX, &[nginx]),
    ];
    for arm in &arms {
        for (index, address) in arm.addresses.iter().enumerate() {
            reader::fill(*address, &fresh_paths(&format!("fill{index}"), objects.min(FULL_FILES), FILE))?;
        }
        idle::wait_quiet(&arm.cache)?;
    }
    for round in 0..rounds {
        let meters = Meter::calibrate(arms.iter().map(|arm| &arm.cache));
        let pairs: Vec<_> = arms.iter().zip(meters).collect();
        let new = fresh_paths(&format!("new{round}"), objects.min(NEW_FILES), FILE);
        for (arm, meter) in in_turn(&pairs, round) {
            // Each node of the fleet gets an equal share, because the directory's leader has other costs than its followers.
            let shares = || arm.addresses.iter().zip(new.chunks(new.len().div_ceil(arm.addresses.len())));
            let measured =
                meter.writes(|| shares().map(|(address, share)| reader::read(*address, share)).sum())?;
            report.add_small(Case::SmallCosts, "full cache, first read", arm.program, measured);
        }
        let hot = fresh_paths("hot", HOT_FILES, FILE);
        for (case, readers) in [("full cache, hit", HOT_READERS), ("full cache, hit, one reader", 1)] {
            for (arm, meter) in in_turn(&pairs, round) {
                report.add_small(
                    Case::SmallCosts,
                    case,
                    arm.program,
                    meter.net(read_hot(&arm.cache, &hot, readers)?),
                );
            }
        }
    }
    Ok(())
}
