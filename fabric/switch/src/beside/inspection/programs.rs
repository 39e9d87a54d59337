//! Finds the TC programs of others that run before the node's, and so can hide datagrams from it.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use fabric_dpdk::beside::{FILTER_PRIORITY, Role};
use fabric_tc::{Program, has_links, ingress_programs};
use nix::net::if_::if_nameindex;

/// The beginning of the names of the eBPF cache's programs.
const CACHE_PREFIX: &str = "smartswitch_";
/// Maximum number of interfaces that a note names. A bridge may have the same program on hundreds of ports.
const MAX_NAMED_INTERFACES: usize = 8;

/// The programs of all interfaces, from [`read_early`].
static EARLY: OnceLock<BTreeMap<String, Vec<Program>>> = OnceLock::new();

/// Lists the programs now, for a process that is about to give up the right to do so.
pub(super) fn read_early() {
    let Ok(interfaces) = if_nameindex() else { return };
    let names = interfaces.iter().map(|interface| interface.name().to_string_lossy().into_owned());
    EARLY.get_or_init(|| names.map(|name| (name.clone(), list(&name))).collect());
}

fn list(interface: &str) -> Vec<Program> {
    ingress_programs(interface).unwrap_or_default()
}

/// Returns a note for each program that runs before the node's, at the node's `interface` or at the `ports` of its bridge.
pub(super) fn notes(interface: &str, ports: &[String]) -> Vec<String> {
    let mut places = BTreeMap::<_, Vec<&str>>::new();
    for name in ports.iter().map(String::as_str).chain([interface]) {
        let programs = EARLY.get().and_then(|early| early.get(name).cloned()).unwrap_or_else(|| list(name));
        let expects_filter = name == interface && !has_links();
        for program in preceding(&programs, expects_filter) {
            places.entry((program.name.clone(), program.priority)).or_default().push(name);
        }
    }
    places.iter().map(|((name, priority), interfaces)| describe(name, *priority, interfaces)).collect()
}

/// Returns the programs of others that precede one of the node's. With `expects_filter`, the node adds a filter here when it starts.
fn preceding(programs: &[Program], expects_filter: bool) -> impl Iterator<Item = &Program> {
    let diverts =
        |program: &Program| [Role::Host, Role::Port].iter().any(|role| role.program() == program.name);
    let mut end = programs.iter().rposition(diverts).unwrap_or(0);
    if expects_filter {
        end = end.max(programs.iter().take_while(|program| program.priority < Some(FILTER_PRIORITY)).count());
    }
    programs[..end].iter().filter(move |program| !diverts(program) && !program.name.starts_with(CACHE_PREFIX))
}

fn describe(name: &str, priority: Option<u16>, interfaces: &[&str]) -> String {
    let (named, others) = interfaces.split_at(interfaces.len().min(MAX_NAMED_INTERFACES));
    let mut places = named.join(", ");
    if !others.is_empty() {
        places += &format!(" and {} more", others.len());
    }
    let (program, remedy) = match priority {
        Some(priority) => (
            format!("filter `{name}` with priority {priority}"),
            format!("give it a priority above {FILTER_PRIORITY}"),
        ),
        None => (
            format!("program `{name}`"),
            "run `smartswitch upgrade`, which puts the node's programs first".to_owned(),
        ),
    };
    format!(
        "the TC {program} runs before the node's at the ingress of {places}, and hides each datagram that it does not pass on \
         with TC_ACT_UNSPEC; {remedy}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::programs::command;

    fn names(programs: &[Program], expects_filter: bool) -> Vec<&str> {
        preceding(programs, expects_filter).map(|program| program.name.as_str()).collect()
    }

    #[test]
    fn only_programs_of_others_before_the_last_of_the_node_count() {
        let links = ["first", "to_host", "smartswitch_in", "second", "to_host", "from_port", "last"];
        let links = links.map(|name| Program { name: name.to_owned(), priority: None });
        assert_eq!(names(&links, false), ["first", "second"]);
        assert_eq!(names(&links[..1], false), [""; 0]);
    }

    #[test]
    fn root_filters_for_ipv4_with_a_lower_priority_count() {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let script = "tc qdisc add dev lo clsact
            tc filter add dev lo ingress priority 7 protocol ip u32 match u8 0 0
            tc filter add dev lo ingress priority 9 bpf bytecode '1,6 0 0 0'
            for place in 'ingress priority 1 protocol arp' 'ingress chain 3 priority 2' 'egress priority 3' 'ingress priority 30000'; do
                tc filter add dev lo $place bpf bytecode '1,6 0 0 0'
            done";
        assert!(command("sh").args(["-ec", script]).status().unwrap().success());
        let programs = ingress_programs("lo").unwrap();
        let found: Vec<_> =
            preceding(&programs, true).map(|program| (&program.name[..], program.priority)).collect();
        assert_eq!(found, [("u32", Some(7)), ("bpf", Some(9))]);
    }
}
