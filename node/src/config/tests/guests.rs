//! Virtual machines and external functions.

use super::{RACK, assert_problem, parse, problems};

#[test]
fn mistakes_with_guests_are_named() {
    let port = |keys: &str| format!("{RACK}[[dataplane.port]]\nname = \"vm\"\n{keys}\n");
    let function = |keys: &str| format!("[[function]]\nname = \"f\"\n{keys}\n");
    let (vm, good) = (port("vm = \"/a\""), function("socket = \"/b\"\nmatch = [{}]"));
    assert_eq!(problems(&(vm.clone() + &good)), [""; 0]);
    let mut cases = vec![
        (port("vm = \"a\""), "is not a valid socket path"),
        (port("vm = \"/a,tso=1\""), "is not a valid socket path"),
        (port("vm = \"/a\"\ndevice = \"net_null0\""), "both `device` and `vm`"),
        (port("vm = \"/b\"") + &good, "named twice"),
        (vm.clone() + &function(""), "no node runs the function"),
        (vm.clone() + &function("socket = \"/b\""), "no packets are sent to"),
        (vm.clone() + &function("match = [{ protocol = \"icmp\", port = 1 }]"), "ICMP has no ports"),
        (vm.clone() + &good.repeat(2), "two functions are called"),
        (vm + &good.repeat(17), "at most 16 functions"),
        (good, "needs the packet path"),
    ];
    if cfg!(feature = "dpdk") {
        cases.extend([
            (port("device = \"net_vhost0\""), "iface"),
            (port("device = \"net_vhost0,iface=/a\""), "queues=2"),
            (port("device = \"net_vhost0,iface=/a,tso=1\""), "longer than the MTU"),
            (port("device = \"net_vhost0,iface=/a,queue=2\""), "no argument \"queue\""),
        ]);
    }
    for (text, expected) in cases {
        assert_problem(&text, expected);
    }
}

#[test]
fn a_rule_may_name_one_address() {
    let text = format!(
        "{RACK}[[function]]\nname = \"f\"\nsocket = \"/b\"\nmatch = [{{ network = \"10.0.1.5\" }}]\n"
    );
    let switch = parse(&text).config.unwrap().switch.unwrap();
    assert_eq!(switch.functions[0].policy.rules[0].to_string(), "ip network 10.0.1.5/32");
}
