//! How a node starts its next process.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::{env, fs};

/// The binary of this process, even if its file has been replaced.
pub(super) const OWN_BINARY: &str = "/proc/self/exe";
const OPTION: &str = "--take-over=";
/// Programs that take the end of their child for the end of the service.
const SUPERVISORS: [&str; 7] =
    ["catatonit", "docker-init", "dumb-init", "runsv", "s6-supervise", "supervisord", "tini"];

/// The role of a process that an upgrade has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Stage {
    /// Starts the next stage, and exits. That one becomes a child of systemd, which notices only the end of its own children.
    Detach,
    /// Takes the node over.
    Serve,
}

/// Returns the command that runs `program` under the name `name`, with the arguments of this process.
pub(super) fn command(program: &Path, name: &Path, stage: Stage) -> Command {
    let arguments =
        env::args_os().skip(1).filter(|word| !word.as_encoded_bytes().starts_with(OPTION.as_bytes()));
    let stage = if stage == Stage::Detach { "detach" } else { "serve" };
    let mut command = Command::new(program);
    command.arg0(name).args(arguments).arg(format!("{OPTION}{stage}")).env_remove("WATCHDOG_PID");
    command
}

/// Returns the first word of this process's command line.
pub(super) fn name() -> PathBuf {
    env::args_os().next().unwrap_or_default().into()
}

/// Returns the path by which this process was started. Symbolic links stay unresolved, because an upgrade may consist of changing one.
pub(super) fn binary() -> PathBuf {
    let (name, search) = (name(), env::var_os("PATH").unwrap_or_default());
    let candidates = match name.components().count() {
        1 => env::split_paths(&search).map(|folder| folder.join(&name)).collect(),
        _ => vec![name],
    };
    let inode = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let own = candidates.into_iter().find(|path| inode(path) == inode(Path::new(OWN_BINARY)));
    own.map_or_else(env::current_exe, std::path::absolute).unwrap_or_default()
}

/// Describes the supervisor of this process, if it is known to kill or duplicate the new process when the old one exits.
pub(super) fn hostile_supervisor() -> Option<String> {
    if process::id() == 1 {
        return Some("the node is the first process of a container, which would end with it".to_owned());
    }
    if env::var("SYSTEMD_EXEC_PID") == Ok(process::id().to_string()) && env::var_os("NOTIFY_SOCKET").is_none()
    {
        return Some(
            "the node's unit lacks `Type=notify`, so systemd would not follow the new process".to_owned(),
        );
    }
    let parent = fs::read_to_string(format!("/proc/{}/comm", parent_id())).ok()?;
    let supervisor = SUPERVISORS.iter().find(|name| **name == parent.trim())?;
    Some(format!("the node runs under {supervisor}, which would not follow the new process"))
}
