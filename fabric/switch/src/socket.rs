//! The sockets of virtual machines and external functions (vhost-user).
//!
//! The guest listens, and the node connects, once a second until it succeeds. So either side may end and start again at any time.

use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, eaccess};
use node_part::config::{Located, Reader};

/// The longest path of a Unix socket in bytes.
const MAX_PATH: usize = 107;

/// Reads the path of a socket that none of `taken` has, and adds it there.
pub(crate) fn read(
    table: &mut Reader<'_, '_>,
    key: &'static str,
    taken: &mut Vec<String>,
) -> Option<Located<String>> {
    let path = table.text(key)?;
    let is_odd = |sign: char| sign.is_control() || ",=[]".contains(sign);
    if !path.value.starts_with('/') || path.value.len() > MAX_PATH || path.value.contains(is_odd) {
        let remedy = format!(
            "give a path of at most {MAX_PATH} bytes that begins with `/`, without `,`, `=` and brackets"
        );
        table.error(&path.span, format!("`{}` is not a valid socket path for a guest", path.value), remedy);
    } else if taken.contains(&path.value) {
        let remedy = "give each virtual machine and each function its own socket";
        table.error(&path.span, format!("the socket `{}` is named twice", path.value), remedy);
    } else {
        probe_folder(table, key, &path.value, AccessFlags::X_OK);
    }
    taken.push(path.value.clone());
    Some(path)
}

/// Has `check` try whether the node has this access to the folder of a socket.
pub(crate) fn probe_folder(table: &Reader<'_, '_>, key: &str, socket: &str, access: AccessFlags) {
    let folder = Path::new(socket).parent().map(PathBuf::from).unwrap_or_default();
    table.probe(key, move || match eaccess(&folder.join("."), access) {
        // systemd makes this folder when it starts the service.
        Err(Errno::ENOENT) if folder == Path::new("/run/smartswitch") => Ok(()),
        tried => tried.map_err(|error| {
            format!(
                "cannot use {}: {}; create the folder, and give the node's user access to it",
                folder.display(),
                error.desc()
            )
        }),
    });
}

/// Returns the DPDK device that connects to a socket. `kind` and `index` tell it from the other devices.
pub(crate) fn device(kind: &str, index: usize, socket: &str, workers: usize) -> String {
    format!("net_vhost_{kind}{index},iface={socket},queues={workers},client=1")
}
