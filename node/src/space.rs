//! Checks that a folder can be written, before a command begins what it could not finish.

use std::fs;
use std::io;
use std::path::Path;

use nix::sys::statvfs::statvfs;

/// Checks that `bytes` are free in `folder`, and that a file can be written there. The folder need not exist yet. Blocks.
pub(crate) fn check(folder: &Path, bytes: u64) -> Result<(), String> {
    let existing = folder.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    let name = folder.display();
    let failed =
        |error: io::Error| format!("cannot write to {name}: {error}; check `df`, `df -i` and `dmesg`");
    let filesystem = statvfs(existing).map_err(|error| failed(error.into()))?;
    let free = filesystem.blocks_available().saturating_mul(filesystem.fragment_size());
    // Some filesystems report no size at all.
    if filesystem.blocks() > 0 && free < bytes {
        let missing_mib = (bytes - free).div_ceil(1 << 20);
        return Err(format!("the filesystem of {name} is full; free at least {missing_mib} MiB there"));
    }
    // This finds quotas, a lack of inodes, and a filesystem that has become read-only.
    let probe = existing.join(".smartswitch-probe");
    let written = fs::write(&probe, [0; 4096]);
    _ = fs::remove_file(&probe);
    written.map_err(failed)
}
