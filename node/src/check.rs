//! `smartswitch check`: the problems that a start or a reload would have with a configuration.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, ValueHint};
use node_part::config::{File, Severity};
use node_part::terminal::{say, say_lines};
use node_sharing::{Merged, State};

use crate::{config, memory, parts, service, sharing};

const EXAMPLES: &str = "\
Examples:
  smartswitch check node.toml
  smartswitch check --text-only node.toml

A configuration that serves memcached over kernel sockets:

  [embedded]
  listen = \"0.0.0.0:11211\"
  memory = \"1GiB\"
  clients = [\"10.0.0.0/8\"]

One that switches packets between memcached servers and their clients:

  [node]
  address = \"10.0.0.254/24\"

  [dataplane]
  cores = [1]

  [[dataplane.port]]
  name = \"clients\"
  device = \"net_af_xdp0,iface=eth1\"

  [[dataplane.port]]
  name = \"servers\"
  device = \"net_af_xdp1,iface=eth2\"

  [[pool]]
  name = \"web\"
  vip = \"10.0.0.100\"
  clients = [\"10.0.0.0/24\"]

  [[pool.server]]
  name = \"mc1\"
  mac = \"02:00:00:00:01:01\"
  port = \"servers\"

Exits with 1 for errors, but not for warnings. `smartswitch help config` lists every key.

Manual: docs/operations.md#check-a-configuration";

/// The note of `--text-only` for a file cache with the default size.
const UNKNOWN_CACHE_NOTE: &str = "the default of `memory` in [content] is a tenth of the machine's memory, which --text-only does not read; \
    for this node's figures, set `memory`, or run `check` on its machine without --text-only";

/// Options of `check`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct CheckOptions {
    /// The configuration.
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath, required_unless_present = "config")]
    file: Option<PathBuf>,
    /// The configuration, as `run` takes it.
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with = "file")]
    config: Option<PathBuf>,
    /// Try files and folders as this user, which needs root. Default for root: `smartswitch` if the configuration is in /etc/smartswitch.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Check only the text, and not this machine's addresses, files, folders and interfaces. For CI.
    #[arg(long, conflicts_with = "user")]
    text_only: bool,
    /// Print JSON: {"ok": ..., "problems": [{"severity", "file", "line", "column", "message", "remedy"}], "notes": [...],
    /// "memory": {"total", "caches", "buffers", "connections", "other", "limit", "assumes_small_machine"}}. Memory is in bytes.
    #[arg(long)]
    pub json: bool,
}

/// Checks a configuration and prints what is wrong with it.
///
/// # Errors
/// If it cannot be read, or if an environment variable has a value that a start refuses.
pub fn check(options: &CheckOptions) -> Result<ExitCode, Box<dyn Error>> {
    memory::detect_limit(!options.text_only)?;
    node_budget::threads::count()?;
    // clap requires one of them.
    let path = options.file.as_deref().or(options.config.as_deref()).unwrap_or(Path::new(""));
    let user = options.user.clone().or_else(|| Some(service::user_of(path)?.name));
    if user.is_some() && !options.text_only {
        fabric_switch::read_early();
    }
    user.as_deref().map(service::become_user).transpose()?;
    let as_user = user.map(|user| format!(" (as the user {user})")).unwrap_or_default();
    let file = File::open(path).map_err(|error| format!("{error}{as_user}"))?;
    let state = if options.text_only { State::default() } else { sharing::state::load(&file) };
    let Merged { file, overrides, unapplied } = state.merge(&file, None);
    let problems = if options.text_only { config::check_text(&file) } else { config::inspect(&file) };
    let ok = !config::has_errors(&problems);
    let has_notes = ok && !options.text_only;
    let mut notes: Vec<String> =
        parts::all().iter().filter(|_| has_notes).flat_map(|kind| kind.notes(&file.document())).collect();
    if ok {
        notes.extend(parts::all().iter().flat_map(|kind| kind.suggestions(&file.document())));
    }
    if let version @ 1.. = state.applied.number {
        notes.push(format!("the check includes version {version} of the shared configuration"));
        notes.extend(sharing::notes(&overrides, &unapplied));
    }
    let footprint = ok.then(|| memory::footprint(&file.document()));
    let assumes_small_machine = ok && options.text_only && memory::depends_on_machine(&file.document());
    if assumes_small_machine {
        notes.push(UNKNOWN_CACHE_NOTE.to_owned());
    }
    if options.json {
        let memory = footprint.map(|footprint| memory::to_json(footprint, assumes_small_machine));
        let report = serde_json::json!({ "ok": ok, "problems": problems, "notes": notes, "memory": memory });
        say(format_args!("{report}"));
    } else {
        problems.iter().for_each(say_lines);
        notes.iter().for_each(|note| say(format_args!("note: {note}")));
        if let Some(footprint) = footprint {
            let caveat = if assumes_small_machine { "depends on the machine; on a small one, " } else { "" };
            say(format_args!("memory: {caveat}{}", memory::describe(footprint)));
        }
        let count = |severity| problems.iter().filter(|problem| problem.severity == severity).count();
        let file = path.display();
        match (count(Severity::Error), count(Severity::Warning)) {
            (0, 0) => say(format_args!("{file}: no problems")),
            (errors, warnings) => {
                say(format_args!("{file}: errors: {errors}, warnings: {warnings}{as_user}"))
            }
        }
    }
    Ok(if ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
