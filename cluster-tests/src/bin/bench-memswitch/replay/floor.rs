//! Builds and runs `floor.c`, a bare loop on the same driver as the node.

use std::error::Error;
use std::path::{Path, PathBuf};

use cluster_tests::bench::capacity::CORE;
use cluster_tests::rack::{command, run};

use super::{PERIOD, PERIODS, Traffic};

/// The compiled program.
pub(super) struct Floor(PathBuf);

impl Floor {
    /// Compiles the program into `folder`.
    pub(super) fn build(folder: &Path) -> Result<Self, Box<dyn Error>> {
        let program = folder.join("floor");
        let flags = run(command(None, "pkg-config")?.args(["--cflags", "--libs", "libdpdk"]), "")?;
        let mut compiler = command(None, "cc")?;
        compiler
            .args(["-std=gnu23", "-O3", "-x", "c", "-", "-o"])
            .arg(&program)
            .args(flags.split_whitespace());
        run(&mut compiler, include_str!("floor.c"))?;
        Ok(Self(program))
    }

    /// Returns the nanoseconds for a packet in the best period. The first device receives, and the second one sends.
    pub(super) fn measure(&self, traffic: Traffic, devices: [&str; 2]) -> Result<f64, Box<dyn Error>> {
        let mode = if matches!(traffic, Traffic::Redirects(_)) { "redirect" } else { "forward" };
        let mut floor = std::process::Command::new(&self.0);
        floor.args(["-l", &CORE.to_string(), "--no-pci", "--no-telemetry", "--in-memory"]);
        floor.args(devices.map(|device| format!("--vdev={device}")));
        floor.args(["--", mode, &PERIODS.to_string(), &PERIOD.as_millis().to_string()]);
        let output = run(&mut floor, "")?;
        Ok(output.lines().last().ok_or("the floor has printed no time")?.parse()?)
    }
}
