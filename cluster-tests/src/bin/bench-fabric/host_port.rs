//! The cost of a file in memory from a node that is a switch: through its host port, beside a Linux bridge and beside TCP that the
//! switch only forwards.

use std::io;
use std::path::Path;
use std::thread;
use std::time::Instant;

use cluster_tests::bench::cpu_time;
use cluster_tests::fleet::PATIENCE;
use cluster_tests::rack::Driver;
use cluster_tests::routed::{NETWORK, RACKS, RoutedRacks, Switching};
use cluster_tests::wait;

use crate::ground::random_file;
use crate::reader;
use crate::report::{Report, Sample};

const FILE_MIB: u64 = 64;
const CASE: &str = "a switch, one reader";

/// A reader in rack 1 reads `mib` in each round. The CPU time is that of node 1.
pub(crate) fn measure(files: &Path, mib: u64, rounds: usize, report: &mut Report) -> io::Result<()> {
    random_file(&files.join("a"), FILE_MIB << 20)?;
    let paths = vec!["/files/a".to_owned(); mib.div_ceil(FILE_MIB) as usize];
    let content =
        format!("[content]\nlisten = \"0.0.0.0:9340\"\nclients = [\"{NETWORK}\"]\nmemory = \"256MiB\"\n");
    let origin = format!("{content}[[origin]]\nname = \"files\"\npath = {files:?}\n");
    // Each name has the rack of the node that serves the file.
    let mut run = |switching, arms: &[(&'static str, u8)]| {
        let mut racks = RoutedRacks::build(switching);
        RACKS.into_iter().for_each(|rack| racks.start(rack, if rack == 1 { &origin } else { &content }));
        for (_, rack) in arms {
            wait::until("the file", PATIENCE, || read(&racks, *rack, &paths[..1]).ok())
                .map_err(io::Error::other)?;
        }
        for (name, rack) in arms.iter().cycle().take(rounds * arms.len()) {
            report.add(CASE, name, read(&racks, *rack, &paths)?);
        }
        Ok(())
    };
    // The racks take the thread that builds them into their network.
    let both = || {
        run(Switching::Bridge, &[("served on a Linux bridge", 1)])?;
        run(Switching::Dpdk(Driver::AfXdp), &[("served through the host port", 1), ("only forwarded", 2)])
    };
    thread::scope(|scope| scope.spawn(both).join()).map_err(|_| io::Error::other("the racks have failed"))?
}

fn read(racks: &RoutedRacks, rack: u8, paths: &[String]) -> io::Result<Sample> {
    let cpu_s = || cpu_time::of(racks.process(1).id()).unwrap_or_default().as_secs_f64();
    let (server, before, begun) = ((racks.switch(rack).address, 9340).into(), cpu_s(), Instant::now());
    let gb = racks.host(1, 1).run(|| reader::read(server, paths))? as f64 / 1e9;
    Ok(Sample {
        gb_per_s: gb / begun.elapsed().as_secs_f64(),
        cpu_s_per_gb: Some((cpu_s() - before).max(0.0) / gb),
    })
}
