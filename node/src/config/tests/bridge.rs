//! `bridge` in `[dataplane]`.

use super::problems;

const ADDRESS: &str = "address = \"10.0.0.254/24\"\n";
const BRIDGE: &str = "bridge = \"br0\"\n";
const VIP: &str = "vip = \"10.0.0.100\"\n";
const FILTER: &str = "[[filter]]\nname = \"errors\"\nport = 514\ncontains = \"error\"\n";

#[test]
fn what_does_not_go_with_a_bridge_is_named() {
    let idle = format!("[node]\n{ADDRESS}[dataplane]\ncores = [1]\n{BRIDGE}");
    let good = format!(
        "{idle}[[pool]]\nname = \"web\"\n{VIP}clients = [\"10.0.0.0/24\"]\n\
         [[pool.server]]\nname = \"mc1\"\nmac = \"02:00:00:00:00:01\"\n"
    );
    assert_eq!(problems(&good), [""; 0]);
    let after = |line: &str, added: &str| good.replace(line, &format!("{line}{added}\n"));
    for (text, expected) in [
        (
            after(BRIDGE, "port = [{ name = \"a\", device = \"net_null0\" }]"),
            "`bridge` and [[dataplane.port]] exclude",
        ),
        (after(BRIDGE, "host_interface = \"ss0\""), "`bridge` and `host_interface` exclude"),
        (after(ADDRESS, "vlan = 7"), "`bridge` and `vlan` in [node] exclude"),
        (after(VIP, "vlan = 7"), "`bridge` and `vlan` in [[pool]] exclude"),
        (
            format!("{good}[[function]]\nname = \"f\"\nsocket = \"/f\"\nmatch = [{{}}]\n"),
            "`bridge` and [[function]] exclude",
        ),
        (format!("{good}port = \"sw1\"\n"), "a server has no `port` beside a bridge"),
        (good.replace("[1]", "[0, 1]"), "has only one worker"),
        (good.replace("br0", "br 0"), "is no name for an interface"),
        (idle.replace(ADDRESS, "") + FILTER, "`bridge` needs the node's own address"),
        (after(ADDRESS, "gateway = \"10.0.0.1\""), "warning: `gateway` has no effect beside a bridge"),
        (after(ADDRESS, "mac = \"02:00:00:00:00:fe\""), "warning: `mac` has no effect beside a bridge"),
        (idle.clone(), "warning: the worker beside the bridge has nothing to do"),
    ] {
        let found = problems(&text);
        assert!(matches!(&found[..], [one] if one.contains(expected)), "{expected}: {found:#?}");
    }
}
