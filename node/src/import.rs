//! `smartswitch import`: the configuration of another proxy, turned into one of a node.
//!
//! What comes out does what the other proxy did: it listens at the same addresses, serves the same clients, and sends
//! each key to the same server. Differences are noted in the file and on standard error. Pools that a node cannot serve are left
//! out, with a note.

mod nutcracker;

use std::error::Error;
use std::io::ErrorKind;
use std::path::PathBuf;

use clap::{Args, ValueHint};
use node_part::config::{File, Severity};
use node_part::terminal::{say, say_error, say_lines};

use crate::config::check_text;

const EXAMPLES: &str = "\
Examples:
  smartswitch import nutcracker.yml --output node.toml
  smartswitch import /etc/nutcracker/nutcracker.yml | less

Manual: docs/pools.md";

/// Options of `import`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ImportOptions {
    /// The configuration of twemproxy (nutcracker), in YAML.
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// Write the node's configuration here, not to standard output. The file must not exist.
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub output: Option<PathBuf>,
    /// Print JSON: {"toml": "...", "notes": ["..."]}.
    #[arg(long, conflicts_with = "output")]
    pub json: bool,
}

/// A converted configuration.
#[derive(Debug, Default, PartialEq, Eq, serde::Serialize)]
struct Imported {
    /// The node's configuration.
    toml: String,
    /// Differences from the other proxy, and pools that are left out.
    notes: Vec<String>,
}

/// Converts and prints.
///
/// # Errors
/// If the file cannot be read, or has no pool that a node can serve.
pub fn import(options: &ImportOptions) -> Result<(), Box<dyn Error>> {
    let file = options.file.display();
    let bytes =
        node_budget::small_file::read_at_most(&options.file, File::MAX_SIZE.0).map_err(
            |error| match error.kind() {
                ErrorKind::FileTooLarge => {
                    format!(
                        "cannot read {file}: a configuration has at most {}; check the path",
                        File::MAX_SIZE
                    )
                }
                _ => format!("cannot read {file}: {error}; check the path and its permissions"),
            },
        )?;
    let text =
        String::from_utf8(bytes).map_err(|error| format!("cannot read {file}: {error}; save it as UTF-8"))?;
    let imported = nutcracker::convert(&text).map_err(|error| format!("{file}: {error}"))?;
    if options.json {
        say(format_args!("{}", serde_json::json!(imported)));
        return Ok(());
    }
    match &options.output {
        None => say_lines(&imported.toml),
        Some(output) => {
            write_new(output, &imported.toml)?;
            let output = output.display();
            say(format_args!("{output} is written; try it with `smartswitch run --config {output}`"));
        }
    }
    for note in &imported.notes {
        say_error(format_args!("note: {note}"));
    }
    Ok(())
}

/// Returns the first error of a node's configuration, if it has one.
fn first_error(toml: &str) -> Option<String> {
    let problems = check_text(&File::new("the converted configuration", toml));
    let error = problems.into_iter().find(|problem| problem.severity == Severity::Error)?;
    Some(format!("{}; {}", error.message, error.remedy))
}

fn write_new(path: &std::path::Path, text: &str) -> Result<(), String> {
    let failed = |error: std::io::Error| {
        let remedy = match error.kind() {
            std::io::ErrorKind::AlreadyExists => "move it away, or choose another name",
            _ => "check the directory and its permissions",
        };
        format!("cannot write {}: {error}; {remedy}", path.display())
    };
    let mut file = std::fs::File::create_new(path).map_err(failed)?;
    std::io::Write::write_all(&mut file, text.as_bytes()).map_err(failed)
}
