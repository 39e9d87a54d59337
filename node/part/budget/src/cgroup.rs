//! Finds the memory limit of the process's cgroup, for cgroup v1 and v2. See cgroups(7) and proc_pid_mountinfo(5).

use std::path::{Component, Path, PathBuf};

/// cgroup v1 shows a missing limit as a number just below 2^63.
const UNLIMITED: u64 = 1 << 62;

/// Returns the lowest limit of the cgroup and its ancestors in bytes, if there is one. `read` returns the text of a file.
pub fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let mut limits: Vec<u64> = Vec::new();
    for mount in mounts.lines().filter_map(Mount::parse) {
        for group in mount.own_group(&groups).into_iter().flat_map(Path::ancestors) {
            let read = |file| read(&mount.point.join(group).join(file)).unwrap_or_default();
            // Above `memory.high`, the kernel throttles a process almost to a halt.
            let files = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(read);
            // This line of v1 also covers the ancestors that a container cannot see.
            let stat = read("memory.stat");
            let inherited = stat.lines().filter_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            let values = files.iter().map(String::as_str).chain(inherited);
            limits.extend(values.filter_map(|value| value.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().filter(|limit| (1..UNLIMITED).contains(limit)).min()
}

/// A mounted hierarchy that may have the memory controller.
struct Mount {
    /// The cgroup that is visible at the mount point.
    root: PathBuf,
    point: PathBuf,
    /// The name of the hierarchy in `/proc/self/cgroup`. It is empty for v2.
    controller: &'static str,
}

impl Mount {
    fn parse(line: &str) -> Option<Self> {
        let (mount, filesystem) = line.split_once(" - ")?;
        let mut filesystem = filesystem.split(' ');
        let controller = match (filesystem.next()?, filesystem.nth(1)?) {
            ("cgroup2", _) => "",
            ("cgroup", options) if options.split(',').any(|option| option == "memory") => "memory",
            _ => return None,
        };
        let mut paths = mount.split(' ').skip(3).map(unescape);
        Some(Self { root: paths.next()?, point: paths.next()?, controller })
    }

    /// Returns the process's cgroup relative to the mount point. `None` if this mount does not contain it.
    fn own_group<'a>(&self, groups: &'a str) -> Option<&'a Path> {
        let mut entries = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let (_, path) = entries.find(|(names, _)| names.split(',').any(|name| name == self.controller))?;
        let relative = Path::new(path).strip_prefix(&self.root).ok()?;
        relative.components().all(|part| matches!(part, Component::Normal(_))).then_some(relative)
    }
}

fn unescape(path: &str) -> PathBuf {
    path.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "cgroup cgroup rw,cpu,memory";
    const V2: &str = "cgroup2 cgroup2 rw";

    /// Returns the limit if the cgroup `root` is mounted at `/c g`, with `files` below it.
    fn limit(groups: &str, root: &str, filesystem: &str, files: &[(&str, &str)]) -> Option<u64> {
        memory_limit(|path| match path.to_str()? {
            "/proc/self/cgroup" => Some(format!("9:name=systemd:/other\n{groups}\n")),
            "/proc/self/mountinfo" => Some(format!(
                "1 0 8:1 / / rw - ext4 /dev/sda rw\n2 1 0:9 {root} /c\\040g rw shared:4 - {filesystem}\n"
            )),
            path => {
                let found = files.iter().find(|(name, _)| path.strip_prefix("/c g/") == Some(name));
                found.map(|(_, text)| format!("{text}\n"))
            }
        })
    }

    #[test]
    fn containers_and_services_have_their_limits() {
        assert_eq!(limit("0::/", "/", V2, &[("memory.max", "7")]), Some(7));
        assert_eq!(limit("0::/a:b", "/", V2, &[("a:b/memory.max", "7"), ("a:b/memory.high", "5")]), Some(5));
        let hidden = [("memory.limit_in_bytes", "9"), ("memory.stat", "rss 1\nhierarchical_memory_limit 8")];
        assert_eq!(limit("4:cpu,memory:/a\\x2db\n0::/", r"/a\134x2db", V1, &hidden), Some(8));
    }

    #[test]
    fn the_limits_of_other_cgroups_do_not_count() {
        assert_eq!(limit("0::/../b", "/", V2, &[("memory.max", "7")]), None);
        assert_eq!(limit("0::/ab", "/a", V2, &[("memory.max", "7")]), None);
        assert_eq!(memory_limit(|_| None), None);
    }

    #[test]
    fn the_lowest_limit_of_nested_cgroups_counts() {
        let mut random = fastrand::Rng::with_seed(1);
        for (groups, filesystem, file, none) in [
            ("0::/a/b", V2, "memory.max", "max"),
            ("4:memory:/a/b", V1, "memory.limit_in_bytes", "9223372036854771712"),
        ] {
            let names = ["", "a/", "a/b/", "a/b/child/", "a/sibling/"].map(|group| format!("{group}{file}"));
            for _ in 0..200 {
                let limits = [(); 5].map(|()| random.bool().then(|| random.u64(1..1 << 40)));
                let texts = limits.map(|limit| limit.map_or(none.to_owned(), |bytes| bytes.to_string()));
                let files: Vec<_> = names.iter().zip(&texts).map(|(name, text)| (&**name, &**text)).collect();
                assert_eq!(
                    limit(groups, "/", filesystem, &files),
                    limits.into_iter().take(3).flatten().min()
                );
            }
        }
    }
}
