//! A node's mirror of the records, and the log of purges in one of them.
#![no_main]

use fabric_content::job_log::{Cursor, JobLog, Purge};
use naming_directory::mirror::Mirror;
use naming_directory::{NodeId, frame};
use prost::Message;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut file = Vec::new();
    frame::write(&mut file, 1, data);
    if let Some(mirror) = Mirror::decode(&file) {
        assert_eq!(Mirror::decode(&mirror.encode()), Some(mirror));
    }
    if let Some(mut log) = JobLog::parse(data) {
        let mut cursor = Cursor::decode(data).unwrap_or_default();
        log.purges_after(&cursor, NodeId::FIRST);
        cursor.advance(&log);
        assert!(log.append(Purge { id: 1, path: "/a".to_owned(), nodes: Vec::new() }).is_ok());
        log.purges_after(&cursor, NodeId::FIRST);
    }
});
