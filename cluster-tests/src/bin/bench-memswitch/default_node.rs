//! Configures a benchmark's node as a typical user would: default settings, one memcached pool and one syslog filter.

use cluster_tests::rack::{Form, MEMCACHED_PORT, RackBuilder};

/// A filter for syslog. No benchmark sends to its port, but the node has to tell other traffic from it.
const FILTER: &str = "[[filter]]\nname = \"errors\"\nport = 514\nwhere = 'payload.hasText(\"error\")'\n";

/// Gives a rack a node in this `form`. The node has a filter, and a pool with both `vip` and `listen`.
pub(crate) fn add_to(rack: RackBuilder, form: Form) -> RackBuilder {
    rack.form(form).configure(move |config| {
        if form.interface().is_none() {
            config.dataplane.host_interface = Some("ss0".to_owned());
        }
        config.pool[0].listen = Some(format!("0.0.0.0:{MEMCACHED_PORT}"));
        config.more = FILTER.parse().expect("the filter's section is valid TOML");
        // The racks of the tests can differ from the node's defaults in these two keys.
        config.pool[0].auto_eject = false;
        config.dataplane.kernel_path = "auto";
    })
}
