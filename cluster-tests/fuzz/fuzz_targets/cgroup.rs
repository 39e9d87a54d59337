//! The files that give a cgroup's memory limit. Zero bytes separate the process's cgroups, its mounts, and the text of all other files.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let limit = node_budget::cgroup::memory_limit(|path| {
        let index = ["cgroup", "mountinfo"].iter().position(|name| path.ends_with(name));
        text.split('\0').nth(index.unwrap_or(2)).map(str::to_owned)
    });
    assert!(limit.is_none_or(|bytes| bytes > 0 && text.contains(&bytes.to_string())));
});
