//! The `capacity` of a disk: a size, or a share of its filesystem.

use std::path::Path;
use std::str::FromStr;

use nix::sys::statvfs::statvfs;

use super::ByteSize;

/// A capacity as it is written: `200GiB` or `80%`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capacity {
    Size(ByteSize),
    /// From 1 to 100.
    Percent(u64),
}

impl FromStr for Capacity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some(number) = text.trim().strip_suffix('%') else {
            return text.parse().map(Self::Size).map_err(|error| error.to_string());
        };
        let percent = number.trim_end().parse().ok().filter(|percent| (1..=100).contains(percent));
        percent
            .map(Self::Percent)
            .ok_or_else(|| format!("`{text}` is not a whole percentage from 1% to 100%"))
    }
}

/// Returns a share of the filesystem that has `folder`, in whole MiB. The folder need not exist. 0 if no filesystem tells its size.
pub(super) fn share_of(folder: &Path, percent: u64) -> u64 {
    let filesystem = folder.ancestors().find_map(|path| statvfs(path).ok());
    let size = filesystem.map_or(0, |found| found.blocks().saturating_mul(found.fragment_size()));
    (size / 100 * percent) >> 20 << 20
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_capacity_is_a_size_or_a_whole_share() {
        assert_eq!("2GiB".parse(), Ok(Capacity::Size(ByteSize(2 << 30))));
        for percent in 0..300 {
            let expected = (1..=100).contains(&percent).then_some(Capacity::Percent(percent));
            assert_eq!(format!("{percent}%").parse().ok(), expected);
            assert_eq!(format!(" {percent} % ").parse().ok(), expected);
            for wrong in ["-N%", "N.5%", "N%%", "%N", "NGiB%", "N%GiB", "N00000000000000000001000%"] {
                assert!(wrong.replace('N', &percent.to_string()).parse::<Capacity>().is_err(), "{wrong}");
            }
        }
    }
}
