//! `smartswitch generate`: man pages and shell completions, for packages.

use std::error::Error;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use clap_complete::{Generator as _, Shell};

use crate::cli::command_line;

/// Where each shell looks for completions, below `/usr/share`.
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions"),
    (Shell::Fish, "fish/vendor_completions.d"),
    (Shell::Zsh, "zsh/vendor-completions"),
];

/// Options of `generate`.
#[derive(Debug, Args)]
pub struct GenerateOptions {
    /// Where `man` and the folders of the shells are written, such as /usr/share.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Writes the files.
///
/// # Errors
/// If one cannot be written.
pub fn generate(options: &GenerateOptions) -> Result<(), Box<dyn Error>> {
    let dir = &options.dir;
    Ok(write_files(dir).map_err(|error| format!("cannot write to {}: {error}", dir.display()))?)
}

fn write_files(dir: &Path) -> io::Result<()> {
    let man = dir.join("man/man1");
    fs::create_dir_all(&man)?;
    clap_mangen::generate_to(command_line(), man)?;
    for (shell, folder) in COMPLETIONS {
        // `clap_complete` panics if a write fails, so it writes to memory.
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut command_line(), "smartswitch", &mut script);
        let folder = dir.join(folder);
        fs::create_dir_all(&folder)?;
        fs::write(folder.join(shell.file_name("smartswitch")), script)?;
    }
    Ok(())
}
