//! Closes stored files to other users. New files need nothing, because the node's umask closes them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The permissions of the group and of other users.
const SHARED_BITS: u32 = 0o077;

/// Takes all permissions for a file or a folder from everybody but its owner. Does nothing if it does not exist.
///
/// # Errors
/// If `chmod` fails, as for a file of another user.
pub fn restrict(path: &Path) -> io::Result<()> {
    // Whoever opens the file next reports why it cannot be reached.
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    let mode = metadata.permissions().mode();
    if mode & SHARED_BITS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !SHARED_BITS)).map_err(|error| {
        let path = path.display();
        io::Error::new(
            error.kind(),
            format!("cannot close {path} to other users: {error}; give it to the node's user"),
        )
    })
}
