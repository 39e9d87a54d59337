//! Finds a node's TC programs, and removes them as another tool might.

use std::fs;

use cluster_tests::rack::Host;

/// Returns the ids of the links that the node with process id `node` has on an interface of `host`.
fn links(host: &Host, node: u32, interface: &str) -> Vec<String> {
    let index = host.exec("cat", &[&format!("/sys/class/net/{interface}/ifindex")]).unwrap();
    let mut links = Vec::new();
    for file in fs::read_dir(format!("/proc/{node}/fdinfo")).unwrap().flatten() {
        let facts = fs::read_to_string(file.path()).unwrap_or_default();
        let value = |name: &str| facts.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        if value("link_type:") == Some("tcx") && value("ifindex:") == Some(index.trim()) {
            links.push(value("link_id:").unwrap().to_owned());
        }
    }
    links
}

/// Returns whether an interface of `host` has a link of the node with process id `node`, or any ingress filter.
pub(crate) fn has_program(host: &Host, node: u32, interface: &str) -> bool {
    let filters = host.exec("tc", &["filter", "show", "dev", interface, "ingress"]).unwrap();
    !filters.is_empty() || !links(host, node, interface).is_empty()
}

/// Removes the programs that the node with process id `node` has on an interface of `host`: its links, and all filters.
pub(crate) fn remove_programs(host: &Host, node: u32, interface: &str) {
    for link in links(host, node, interface) {
        host.exec("bpftool", &["link", "detach", "id", &link]).unwrap();
    }
    // This fails where the node uses links, because there is no such qdisc.
    _ = host.exec("tc", &["qdisc", "delete", "dev", interface, "clsact"]);
}
