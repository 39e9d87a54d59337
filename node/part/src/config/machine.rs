//! What a configuration needs of the machine: files, folders and addresses.
//!
//! A part notes a *probe* while it reads its section: the function that its start calls to open the same thing. So `check` and a reload
//! find what a start would, with the line of the key. Probes change nothing.

use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

use nix::unistd::{AccessFlags, eaccess};

use super::Span;
use super::problem::Problems;
use crate::listen;

/// How long a drive may take to describe a folder.
const DRIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A file, and the key that names it.
#[derive(Clone, Debug, PartialEq)]
pub struct NamedFile {
    /// The file.
    pub path: PathBuf,
    /// The key, such as `certificate`.
    pub key: &'static str,
    /// The key's section, such as `[pool.tls]`.
    pub section: String,
    /// The place of the value.
    pub span: Span,
    /// The place of the section.
    pub(super) table: Span,
}

pub(super) struct Probe {
    pub(super) span: Span,
    /// The place of the section. The probe is left out if one of the section's files cannot be read.
    pub(super) table: Span,
    /// Its error has the form `problem; remedy`.
    pub(super) run: Box<dyn FnOnce() -> Result<(), String>>,
}

/// Reports the files that cannot be read, and the probes that fail.
pub(super) fn check(problems: &mut Problems<'_>) {
    let mut probes = std::mem::take(&mut problems.probes);
    for NamedFile { path, key, section, span, table } in problems.files.clone() {
        let error = match std::fs::File::open(&path).and_then(|file| file.metadata()) {
            Ok(found) if found.is_dir() => io::ErrorKind::IsADirectory.into(),
            Ok(_) => continue,
            Err(error) => error,
        };
        let message = format!("cannot read {}, the `{key}` in {section}: {error}", path.display());
        problems.error(&span, message, "check the path and who may read it");
        probes.retain(|probe| probe.table != table);
    }
    for Probe { span, run, .. } in probes {
        if let Err(error) = run() {
            let (message, remedy) =
                error.rsplit_once("; ").unwrap_or((&error, "fix the file, or name another one"));
            problems.error(&span, message, remedy);
        }
    }
    for Probe { span, run, .. } in std::mem::take(&mut problems.advice) {
        if let Err(warning) = run() {
            let (message, remedy) = warning.rsplit_once("; ").unwrap_or((&warning, "change the value"));
            problems.warn(&span, message, remedy);
        }
    }
}

/// Looks at a folder on another thread, because its drive may hang.
///
/// # Errors
/// If that takes too long. The text has the form `problem; remedy`.
pub fn on_drive<T: Send + 'static>(
    folder: &Path,
    look: impl FnOnce(&Path) -> T + Send + 'static,
) -> Result<T, String> {
    let ((reply, answer), path) = (mpsc::channel(), folder.to_owned());
    _ = thread::Builder::new().spawn(move || _ = reply.send(look(&path)));
    answer
        .recv_timeout(DRIVE_TIMEOUT)
        .map_err(|_| format!("{} does not answer; check its drive with `dmesg`", folder.display()))
}

/// Tries whether this process could write to `folder`, after making it if need be.
pub(crate) fn writable(folder: &Path) -> Result<(), String> {
    may_write(folder.ancestors().find(|path| path.exists()).unwrap_or(folder), folder)
}

/// Tries whether this process could make a Unix socket at `path`.
pub(super) fn socket_folder(path: &Path) -> Result<(), String> {
    // systemd makes this folder when it starts the service.
    let folder = path.parent().filter(|folder| *folder != Path::new("/run/smartswitch") || folder.exists());
    folder.map_or(Ok(()), |folder| may_write(folder, folder))
}

fn may_write(existing: &Path, folder: &Path) -> Result<(), String> {
    // The dot makes it fail for a file.
    eaccess(&existing.join("."), AccessFlags::W_OK | AccessFlags::X_OK).map_err(|error| {
        let remedy = match error {
            nix::Error::EROFS => "add the folder to `ReadWritePaths` of the service and restart it, or mount its drive for writing",
            _ => "make the folder, and give it to the node's user",
        };
        format!(
            "cannot write to {}: {}; {remedy}",
            folder.display(),
            error.desc()
        )
    })
}

/// Tries whether this machine has an address. The port is not tried: the running node may have it.
///
/// # Errors
/// If no interface has the address.
pub fn own_address(mut address: SocketAddr) -> Result<(), String> {
    address.set_port(0);
    match UdpSocket::bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Err(format!(
            "no interface of this machine has the address {}; choose one that `ip addr` lists",
            address.ip()
        )),
        _ => Ok(()),
    }
}

/// Tries whether a listener could have the address of `server`, which is `HOST:PORT`. Resolves no names.
pub(super) fn foreign_address(server: &str) -> Result<(), String> {
    if server.parse().is_ok_and(|address: SocketAddr| listen::is_own_address(address.ip())) {
        return Err(format!("{server} is on this machine; only other machines can be intercepted"));
    }
    let owner = server.rsplit_once(':').and_then(|(_, port)| listen::wildcard_owner(port.parse().ok()?));
    owner.map_or(Ok(()), |owner| {
        Err(format!(
            "{owner} listens at the port of {server} on all addresses; bind it to one address of this machine"
        ))
    })
}
