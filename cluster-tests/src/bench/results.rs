//! The head of a result file. The benchmarks in Python write the same format, in `rig/results.py`.

use std::path::Path;
use std::process::Command;

use serde::Serialize;

use super::machine::Machine;
use crate::rack::{run, smartswitch_binary};

/// One call of a benchmark.
#[derive(Debug, Serialize)]
pub struct Run {
    /// The day, UTC.
    pub date: String,
    /// The measured binary's output for `--version`, which names its commit.
    pub binary: String,
    /// The command line.
    pub command: String,
    /// Where.
    pub machine: Machine,
    /// Rounds.
    pub rounds: usize,
    /// Caveats about the build or the machine.
    pub notes: Vec<String>,
}

impl Run {
    /// This one, here and now.
    pub fn begin(rounds: usize) -> Self {
        let mut words = std::env::args();
        let program = words.next().unwrap_or_default();
        let program = Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self {
            date: time::UtcDateTime::now().date().to_string(),
            binary: version().unwrap_or_else(|| "unknown".to_owned()),
            command: std::iter::once(program).chain(words).collect::<Vec<_>>().join(" "),
            machine: Machine::read(),
            rounds,
            notes: notes(),
        }
    }

    /// The first lines of a report.
    pub fn to_markdown(&self) -> String {
        let Machine { cpu, cores, kernel, virtual_machine, memory_mib, load_before } = &self.machine;
        let kind = if *virtual_machine { "virtual" } else { "physical" };
        let Self { date, binary, command, rounds, notes, .. } = self;
        let mut text = format!(
            "- Binary: {binary}\n\
             - Command: `{command}`\n\
             - Machine: {cpu}, {kind}, {cores} cores, {memory_mib} MiB, Linux {kernel}; load before the run: {load_before:.1}\n\
             - Date: {date}\n\
             - Rounds: {rounds}, shown as median (least..greatest)\n"
        );
        for note in notes {
            text += &format!("- Note: {note}\n");
        }
        text
    }
}

fn version() -> Option<String> {
    let binary = smartswitch_binary().ok()?;
    let printed = run(Command::new(binary).arg("--version"), "").ok()?;
    Some(printed.trim().to_owned())
}

fn notes() -> Vec<String> {
    let mut notes = Vec::new();
    notes.extend(std::env::var("BENCH_NOTE").ok().filter(|note| !note.is_empty()));
    if cfg!(debug_assertions) {
        notes.push("The driver was not optimized.".to_owned());
    }
    notes
}
