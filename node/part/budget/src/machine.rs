//! The part of the machine's memory that the file cache takes by default, and the most that it takes under a memory limit.
//!
//! The binary calls [`detect`] once, before it reads the configuration.

use std::path::Path;
use std::sync::OnceLock;

/// The cache takes this fraction of the ordinary RAM. It cannot give memory back, and other programs may share the machine.
const RAM_DIVISOR: u64 = 10;
/// The kernel's default of `vm.max_map_count`.
const DEFAULT_MAPPINGS: u64 = 65_530;

static MACHINE: OnceLock<Option<Machine>> = OnceLock::new();

#[derive(Clone, Copy)]
struct Machine {
    /// The RAM without the reserved huge pages.
    ram_mib: u64,
    /// The value of `vm.max_map_count`.
    mappings: u64,
}

impl Machine {
    /// Returns a fraction of the RAM in whole MiB, as far as the mappings allow it.
    fn share(self, divisor: u64) -> u64 {
        // Each cached MiB can be a mapping. Buffers, threads and the allocator get the other half.
        (self.ram_mib / divisor).min(self.mappings / 2) << 20
    }
}

/// Measures the machine. `read` returns the text of a file. Only the first call has an effect.
pub fn detect(read: impl Fn(&Path) -> Option<String>) {
    _ = MACHINE.set(measure(read));
}

/// Returns the bytes that the machine has for cached chunks, in whole MiB. Returns 0 if the machine is unknown.
pub fn cache_bytes() -> u64 {
    MACHINE.get().copied().flatten().map_or(0, |machine| machine.share(RAM_DIVISOR))
}

/// Returns the most bytes that the cache takes by default under a memory limit, which may exceed the RAM. `None` if the machine is unknown.
pub fn max_cache_bytes() -> Option<u64> {
    MACHINE.get().copied().flatten().map(|machine| machine.share(2))
}

fn measure(read: impl Fn(&Path) -> Option<String>) -> Option<Machine> {
    let meminfo = read(Path::new("/proc/meminfo"))?;
    let ram_kib = ordinary_ram_kib(&meminfo)?;
    let mappings = read(Path::new("/proc/sys/vm/max_map_count"))
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(DEFAULT_MAPPINGS);
    Some(Machine { ram_mib: ram_kib >> 10, mappings })
}

/// Returns the RAM without the reserved huge pages, which cannot hold chunks.
fn ordinary_ram_kib(meminfo: &str) -> Option<u64> {
    let number = |name: &str| -> Option<u64> {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse().ok()
    };
    // `Hugetlb` covers all page sizes. Linux before 4.16 lacks it, and reports only the pages of the default size.
    let of_default_size = || number("HugePages_Total:")?.checked_mul(number("Hugepagesize:")?);
    let huge_kib = number("Hugetlb:").or_else(of_default_size).unwrap_or(0);
    Some(number("MemTotal:")?.saturating_sub(huge_kib))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache_mib(ram_gib: u64, mappings: &str) -> Option<u64> {
        let meminfo = format!("MemTotal:   {} kB\nMemFree:   1024 kB\n", ram_gib << 20);
        let read =
            |path: &Path| Some(if path.ends_with("meminfo") { meminfo.clone() } else { mappings.to_owned() });
        measure(read).map(|machine| machine.share(RAM_DIVISOR) >> 20)
    }

    #[test]
    fn the_cache_gets_a_tenth_of_the_ram_and_at_most_half_of_the_mappings() {
        assert_eq!(cache_mib(20, "65530\n"), Some(2048));
        assert_eq!(cache_mib(1000, "65530\n"), Some(32_765));
        assert_eq!(cache_mib(1000, ""), Some(32_765));
        assert_eq!(cache_mib(1000, "1048576\n"), Some(102_400));
        assert!(measure(|_| None).is_none());
    }

    #[test]
    fn reserved_huge_pages_are_left_out() {
        let default_size = "MemTotal: 100000 kB\nHugePages_Total: 10\nHugepagesize: 2048 kB\n";
        assert_eq!(ordinary_ram_kib(default_size), Some(79_520));
        assert_eq!(ordinary_ram_kib(&format!("{default_size}Hugetlb: 60000 kB\n")), Some(40_000));
        assert_eq!(ordinary_ram_kib("MemTotal: 1000 kB\nHugetlb: 2048 kB\n"), Some(0));
    }
}
