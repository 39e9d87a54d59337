//! The command line.

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueHint};

use memcached_server::store::MIN_MEMORY_BYTES;
use node_part::admin::AdminOption;
use node_part::config::ByteSize;
use node_part::config::size::NotASize;
use node_part::kind::Commands;
use node_part::terminal::{Escaped, note_output_error, say_lines};

use crate::check::{CheckOptions, check};
use crate::demo::{DemoOptions, demo};
use crate::generate::{GenerateOptions, generate};
use crate::help;
use crate::import::{ImportOptions, import};
use crate::mirror::{MirrorOptions, hide_credentials};
use crate::parts;
use crate::pki::{PkiOptions, pki};
use crate::reload::ask::{ReloadOptions, reload};
use crate::run::run;
use crate::sharing::cli::ConfigCommand;
use crate::status::ask::{StatusOptions, status};
use crate::telemetry::{Filter, Format, Telemetry};
use crate::top::top;
use crate::upgrade::Stage;
use crate::upgrade::ask::{UpgradeOptions, upgrade};

const EXAMPLES: &str = "\
Examples:
  smartswitch demo                     three nodes share one download
  smartswitch demo switch              as root: two switches answer by name
  smartswitch run --mirror docker.io   a pull-through cache
  smartswitch                          memcached on 127.0.0.1:11211
  smartswitch --listen 127.0.0.1:0 --memory 1GiB
  smartswitch check node.toml          the problems of a configuration
  smartswitch --config node.toml       a node as the file describes it
  smartswitch init                     the first node of a fleet
  smartswitch status                   what each part serves, or waits for
  smartswitch top                      live rates in the terminal
  curl http://127.0.0.1:9311/metrics   for Prometheus; / is a page for people

Without a command, `smartswitch` does the same as `smartswitch run`.

Manual: docs/README.md in the source tree";

/// The page about all keys of a configuration.
pub(crate) const CONFIGURATION: &str = include_str!("../../docs/configuration.md");

const RUN_EXAMPLES: &str = "\
Examples:
  smartswitch run                      memcached on 127.0.0.1:11211
  smartswitch run --memory 4GiB
  smartswitch run --config node.toml
  smartswitch run --mirror docker.io --mirror pypi.org
  smartswitch run --mirror docker.io --listen 0.0.0.0:9340 --clients 10.0.1.0/24
  smartswitch run --mirror registry=https://registry.example:5000

At any --listen address, memcached serves only loopback clients, unless `clients` in [embedded] names others.

The node prints one line that begins with `ready:` to standard output, and its log to standard error. \
SIGTERM and SIGINT stop it gracefully.

Manual: docs/operations.md#start-and-stop, docs/web.md";

/// Serves data by name from the nearest copy, as a rack's cache or DPDK switch.
#[derive(Debug, Parser)]
#[command(name = "smartswitch", version, after_help = EXAMPLES)]
struct Cli {
    #[command(flatten)]
    run: RunOptions,
    /// What is logged: error, warn, info, debug or trace, or filters such as `node=debug` (also SMARTSWITCH_LOG).
    #[arg(long, global = true, value_name = "FILTER", display_order = 100)]
    log: Option<Filter>,
    /// How it is logged: text or json (also SMARTSWITCH_LOG_FORMAT).
    #[arg(long, global = true, value_name = "FORMAT", display_order = 101)]
    log_format: Option<Format>,
}

// The commands of the node itself. clap would show a doc comment as the description of the program.
#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node until it is told to stop (the default).
    #[command(after_help = RUN_EXAMPLES)]
    Run(RunOptions),
    /// Show three nodes that share a download, or two switches.
    Demo(DemoOptions),
    /// Check a configuration and start nothing.
    Check(CheckOptions),
    /// List all configuration keys, or share sections with all nodes.
    #[command(override_help = CONFIGURATION)]
    Config {
        #[command(subcommand)]
        command: Option<ConfigCommand>,
    },
    /// Show what each part of a running node serves, or waits for.
    Status(StatusOptions),
    /// Show the live rates of a running node.
    #[command(after_help = "Manual: docs/operations.md#monitoring-and-health-checks")]
    Top(TopOptions),
    /// Have a running node read its configuration again.
    Reload(ReloadOptions),
    /// Switch a running node to its installed binary, without downtime.
    Upgrade(UpgradeOptions),
    /// Turn twemproxy's configuration into one of a node.
    Import(ImportOptions),
    /// Write man pages and shell completions, for packages.
    #[command(hide = true)]
    Generate(GenerateOptions),
    /// Make a CA, and certificates for nodes.
    Pki(PkiOptions),
}

/// Options of `run`.
#[derive(Debug, Default, PartialEq, Args)]
pub struct RunOptions {
    /// The configuration. Without one: memcached over kernel sockets on the loopback interface.
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub config: Option<PathBuf>,
    /// Where memcached listens over TCP and UDP; port 0 takes a free one. Overrides `listen` in `[embedded]`. With --mirror: where
    /// the cache listens.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<SocketAddr>,
    /// Serve a folder over HTTP on 127.0.0.1:9340, under its own name. With a configuration, use `[content]` and `[[origin]]`.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, conflicts_with = "config")]
    pub serve: Option<PathBuf>,
    /// Where the admin server listens. Overrides `listen` in `[admin]`.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub admin: Option<SocketAddr>,
    /// Bytes for the items of memcached, such as 64MiB. Overrides `memory` in `[embedded]`. With --mirror: for the cache, by default
    /// a tenth of the machine's memory, or up to half of a memory limit.
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub memory: Option<ByteSize>,
    /// Where the node keeps what outlives it. Overrides `data` in `[node]`. Without either: STATE_DIRECTORY, which systemd
    /// sets, or smartswitch in XDG_DATA_HOME, /var/lib (as root) or ~/.local/share.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data: Option<PathBuf>,
    /// Set by a node for the process that it starts at an upgrade.
    #[arg(long, hide = true)]
    pub take_over: Option<Stage>,
    /// The options of a pull-through cache.
    #[command(flatten)]
    pub mirror: MirrorOptions,
}

/// Options of `top`.
#[derive(Debug, Args)]
pub struct TopOptions {
    /// The node's admin server.
    #[command(flatten)]
    pub admin: AdminOption,
    /// Seconds between two looks.
    #[arg(long, value_name = "SECONDS", default_value_t = 1.0, value_parser = seconds)]
    pub interval: f64,
    /// Look twice, one interval apart, print, and end.
    #[arg(long)]
    pub once: bool,
    /// With --once: print JSON: {"rates": {...}, "status": {...}}.
    #[arg(long, requires = "once")]
    pub json: bool,
}

fn memory(text: &str) -> Result<ByteSize, String> {
    let size: ByteSize = text.parse().map_err(|error: NotASize| error.to_string())?;
    let least = ByteSize(MIN_MEMORY_BYTES as u64);
    if size < least {
        Err(format!("{size} is too small; give at least {least}, such as 64MiB"))
    } else {
        Ok(size)
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| format!("`{text}` is not a valid number of seconds"))?;
    if (0.05..=3600.0).contains(&seconds) { Ok(seconds) } else { Err("give 0.05 to 3600 seconds".to_owned()) }
}

fn commands_of_parts() -> impl Iterator<Item = Commands> {
    parts::all().into_iter().filter_map(|kind| kind.about().commands)
}

/// Returns the whole command line, with the commands of all parts.
pub(crate) fn command_line() -> clap::Command {
    let own = Command::augment_subcommands(Cli::command());
    help::with_groups(commands_of_parts().fold(own, |all, commands| (commands.add)(all)))
}

/// Returns an option, or else the value of an environment variable that is not empty.
fn or_variable<T: FromStr<Err = String>>(option: Option<T>, name: &str) -> Result<Option<T>, String> {
    match std::env::var(name) {
        Ok(text) if option.is_none() && !text.is_empty() => {
            text.parse().map(Some).map_err(|error| format!("{name}: {error}"))
        }
        _ => Ok(option),
    }
}

/// Parses the command line. clap also returns the help and the version as errors.
fn parse(version: &'static str) -> Result<ArgMatches, clap::Error> {
    command_line().version(version).try_get_matches().map_err(|error| {
        // clap repeats a wrong argument as it is, and the shell may have made it from the name of a file.
        let escaped =
            std::env::args_os().map(hide_credentials).map(|argument| Escaped(argument.display()).to_string());
        command_line().version(version).try_get_matches_from(escaped).err().unwrap_or(error)
    })
}

/// Does what the command line says. `version` is that of the binary, with its commit.
///
/// # Errors
/// If the command fails. The message says what to do.
pub fn execute(version: &'static str) -> Result<ExitCode, Box<dyn Error>> {
    let matches = match parse(version) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => error.exit(),
        Err(help) => {
            help.print().unwrap_or_else(note_output_error);
            return Ok(ExitCode::SUCCESS);
        }
    };
    let cli = Cli::from_arg_matches(&matches)?;
    let refuse = |kind, message: &str| -> ! { command_line().error(kind, message).exit() };
    let filter = or_variable(cli.log, "SMARTSWITCH_LOG")
        .unwrap_or_else(|error| refuse(ErrorKind::InvalidValue, &error));
    let format = or_variable(cli.log_format, "SMARTSWITCH_LOG_FORMAT")
        .unwrap_or_else(|error| refuse(ErrorKind::InvalidValue, &error));
    let telemetry = Telemetry::start(filter, format.unwrap_or_default());
    let command = match matches.subcommand_name() {
        None => Command::Run(cli.run),
        Some(_) if cli.run != RunOptions::default() => {
            let message = "the node's options must follow the command, as in `smartswitch run --config FILE`";
            refuse(ErrorKind::ArgumentConflict, message)
        }
        Some(name) => match commands_of_parts().find(|commands| (commands.has)(name)) {
            Some(commands) => return (commands.execute)(&matches).map(|()| ExitCode::SUCCESS),
            None => Command::from_arg_matches(&matches)?,
        },
    };
    match command {
        Command::Run(options) => match (run(&options, telemetry, version), format) {
            (Ok(()), _) => {}
            (Err(error), Some(Format::Json)) => {
                tracing::error!("{error}");
                return Ok(ExitCode::FAILURE);
            }
            (Err(error), _) => return Err(error),
        },
        Command::Demo(options) => demo(&options, telemetry, version)?,
        Command::Check(options) => return check(&options),
        Command::Config { command: None } => say_lines(CONFIGURATION),
        Command::Config { command: Some(command) } => command.execute()?,
        Command::Status(options) => status(&options)?,
        Command::Top(options) => top(&options)?,
        Command::Reload(options) => reload(&options)?,
        Command::Upgrade(options) => return upgrade(&options),
        Command::Import(options) => import(&options)?,
        Command::Generate(options) => generate(&options)?,
        Command::Pki(options) => pki(&options)?,
    }
    Ok(ExitCode::SUCCESS)
}
