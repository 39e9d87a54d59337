//! The report of another node: no panic, and what is accepted can be sent on unchanged.
#![no_main]

use libfuzzer_sys::fuzz_target;
use node_part::report::{MAX_BYTES, Report};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(report) = Report::decode(bytes) {
        let encoded = report.clone().encode();
        assert!(encoded.len() <= MAX_BYTES);
        assert_eq!(Report::decode(&encoded).ok(), Some(report));
    }
});
