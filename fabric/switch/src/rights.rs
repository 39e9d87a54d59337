//! The rights that the node will have, for `check`. That command becomes the service's user, but does not get the unit's settings.

use std::fs;

use nix::unistd::{User, geteuid};

/// The number of `CAP_NET_ADMIN`.
pub(crate) const NET_ADMIN: u32 = 12;
/// The number of `CAP_SYS_ADMIN`.
#[cfg(feature = "dpdk")]
const SYS_ADMIN: u32 = 21;

/// Returns whether this process has a capability.
pub(crate) fn has(capability: u32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = |line: &str| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok();
    status.lines().find_map(effective).is_some_and(|bits| bits >> capability & 1 == 1)
}

/// Returns whether this process has the user of the package's service.
pub(crate) fn is_service() -> bool {
    User::from_uid(geteuid()).is_ok_and(|user| user.is_some_and(|user| user.name == "smartswitch"))
}

/// Returns whether this process has `CAP_SYS_ADMIN`, or stands for the service, to which a drop-in gives it.
#[cfg(feature = "dpdk")]
pub(crate) fn gets_sys_admin() -> bool {
    has(SYS_ADMIN) || is_service() && has_drop_in("AmbientCapabilities", "CAP_SYS_ADMIN")
}

/// Returns whether a drop-in of the service has a line that sets `key`, and has `word`.
#[cfg(feature = "dpdk")]
pub(crate) fn has_drop_in(key: &str, word: &str) -> bool {
    let folders = ["/etc", "/run", "/lib"]
        .map(|root| fs::read_dir(format!("{root}/systemd/system/smartswitch.service.d")));
    let files = folders.into_iter().flatten().flatten().flatten().map(|file| file.path());
    let files = files.filter(|file| file.extension().is_some_and(|extension| extension == "conf"));
    files.flat_map(fs::read_to_string).any(|unit| {
        unit.lines()
            .any(|line| line.starts_with(key) && line.split([' ', '=', '\'', '"']).any(|found| found == word))
    })
}
