//! Any bytes as the record of the shared configuration: no panic, and a node gets only origins, pools and routes.
#![no_main]

use libfuzzer_sys::fuzz_target;
use node_part::config::File;
use node_sharing::{History, State};

fuzz_target!(|data: &[u8]| {
    let Ok(history) = History::decode(data) else { return };
    let file = File::new("node.toml", "[content]");
    let values = State::default().with(history.newest(), &file).merge(&file, None).file.document().values();
    assert!(values.keys().all(|key| ["content", "origin", "pool", "route"].contains(&key.as_str())));
    if let Ok(earlier) = history.rollback(None) {
        history.newest().changes(&earlier);
    }
});
