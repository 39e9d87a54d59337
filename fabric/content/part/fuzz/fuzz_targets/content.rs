//! Chunks and records from other nodes, ranges from clients, and links and pages from origins: no panic, and never more than there is.
#![no_main]

use bytes::Bytes;
use content_part::range::{Wanted, wanted};
use fabric_content::chunk;
use fabric_web::links::Links;
use fabric_web::rules::KINDS;
use fabric_web::{Place, Record, Sha256};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let bytes = Bytes::copy_from_slice(input);
    if let (Some(data), Some(appendix)) = (chunk::data(&bytes), chunk::appendix(&bytes)) {
        assert_eq!(4 + data.len() + appendix.len(), bytes.len());
    }
    if let Some(record) = Record::decode(input) {
        assert_eq!(Record::decode(&record.encode()), Some(record));
    }
    let text = String::from_utf8_lossy(input);
    let hub: Place = "http://h/a/".parse().expect("an address");
    _ = (text.parse::<Place>(), hub.here(&text, "/hub"), hub.url(&text, Some(&text)), Sha256::parse(&text));
    assert!(fabric_web::name::of_url(&naming::Digest::of(b""), Some(&text), &text, &text).is_ok());
    let rules = KINDS[input.len() % KINDS.len()].1();
    let links = Links { origin: &hub, rules: &rules, node: "http://node", front: "/hub" };
    _ = (rules.digest_in_path(&text), rules.rewrites(&text), links.resolve(&text));
    let rewrite = |size| {
        let mut rewriter = links.rewriter(&hub).expect("a few short texts");
        input
            .chunks(size)
            .map(Some)
            .chain([None])
            .flat_map(|piece| rewriter.rewrite(piece))
            .collect::<Vec<_>>()
    };
    assert_eq!(rewrite(3), rewrite(usize::MAX));
    let Some((length, text)) = input.split_first_chunk() else { return };
    let length = u64::from_le_bytes(*length);
    if let Wanted::Part(range) = wanted(&String::from_utf8_lossy(text), length) {
        assert!(range.start < range.end && range.end <= length);
    }
});
