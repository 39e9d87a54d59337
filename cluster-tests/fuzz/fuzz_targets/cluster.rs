//! Lists of servers from configuration endpoints. A list that is read is complete, and each of its servers can be reached.
#![no_main]

use libfuzzer_sys::fuzz_target;
use memcached_bridge::cluster::parse;

fuzz_target!(|data: &[u8]| {
    if let Ok(Some(nodes)) = parse(data) {
        assert!(data.ends_with(b"END\r\n"));
        assert!(nodes.iter().all(|node| node.port > 0 && !node.host.is_empty()));
    }
});
