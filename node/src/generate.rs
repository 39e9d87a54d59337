//! `smartswitch generate`: man pages and shell completions, for packages.

use std::error::Error;
use std::fs;
use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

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
    let man = options.dir.join("man/man1");
    fs::create_dir_all(&man)?;
    clap_mangen::generate_to(command_line(), man)?;
    for (shell, folder) in COMPLETIONS {
        let folder = options.dir.join(folder);
        fs::create_dir_all(&folder)?;
        clap_complete::generate_to(shell, &mut command_line(), "smartswitch", folder)?;
    }
    Ok(())
}
