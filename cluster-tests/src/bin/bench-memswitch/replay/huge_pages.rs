//! Reserves huge pages of 2 MiB for the time of a measurement.

use std::error::Error;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

const POOL: &str = "/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages";

/// Adds `$2` pages to the pool `$1`, and prints how many it got. Removes those at the end of its input.
const SCRIPT: &str = r#"
trap '' HUP INT PIPE TERM
before=$(cat "$1") || exit
echo $((before + $2)) >"$1" || exit
added=$(($(cat "$1") - before))
echo "$added"
read -r _
echo $(($(cat "$1") - added)) >"$1"
"#;

/// A shell holds the pages until its input closes. So they also return if this process aborts or is killed.
pub(super) struct HugePages(Child);

impl HugePages {
    /// Adds `pages` to those that the machine has reserved already.
    pub(super) fn reserve(pages: u32) -> Result<Self, Box<dyn Error>> {
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT, "sh", POOL, &pages.to_string()]);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut reservation = Self(shell.spawn()?);
        let output = reservation.0.stdout.take().ok_or("the shell has no output")?;
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        let added: u32 = line.trim().parse().unwrap_or(0);
        if added < pages {
            return Err(
                format!("{POOL} grew by {added} of {pages} pages; run as root, or free memory").into()
            );
        }
        Ok(reservation)
    }
}

impl Drop for HugePages {
    fn drop(&mut self) {
        // `wait` closes the shell's input first.
        _ = self.0.wait();
    }
}
