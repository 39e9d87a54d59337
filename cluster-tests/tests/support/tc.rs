//! Removes a node's TC programs, as another tool might.

use std::fs;

use cluster_tests::rack::Host;

/// Removes the programs that the node with process id `node` has on an interface of `host`: its links, and all filters.
pub(crate) fn remove_programs(host: &Host, node: u32, interface: &str) {
    let index = host.exec("cat", &[&format!("/sys/class/net/{interface}/ifindex")]).unwrap();
    for file in fs::read_dir(format!("/proc/{node}/fdinfo")).unwrap().flatten() {
        let facts = fs::read_to_string(file.path()).unwrap_or_default();
        let value = |name: &str| facts.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        if value("link_type:") == Some("tcx") && value("ifindex:") == Some(index.trim()) {
            host.exec("bpftool", &["link", "detach", "id", value("link_id:").unwrap()]).unwrap();
        }
    }
    // This fails where the node uses links, because there is no such qdisc.
    _ = host.exec("tc", &["qdisc", "delete", "dev", interface, "clsact"]);
}
