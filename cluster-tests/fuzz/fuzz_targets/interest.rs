//! Datagrams from clients: no panic, a Nack repeats the Interest, the host reads the worker's question, and its answer is below the file's name.
#![no_main]

use std::net::Ipv4Addr;
use std::time::Duration;

use fabric_interests::packet::write_nack;
use fabric_interests::{Chunk, Interest, Known, Lookup, Question};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|datagram: &[u8]| {
    let Some(interest) = Interest::read(datagram) else { return };
    let mut nack = Vec::new();
    write_nack(&mut nack, &interest);
    assert!(nack.ends_with(interest.packet));
    assert!(Interest::read(&nack).is_none());

    let Some(Lookup { subject, segment, .. }) = Lookup::read(&interest) else { return };
    let (question, mut encoded) =
        (Question { subject, client: Ipv4Addr::LOCALHOST, may_pass_on: true }, Vec::new());
    question.write(&mut encoded);
    assert_eq!(Question::read(&encoded), Some(question));

    let Some(wanted) = subject.wanted() else { return };
    assert!(interest.name.starts_with(wanted.file.as_bytes()));
    for file_length in [datagram.len() as u64, segment, u64::MAX] {
        let (data, freshness) = (datagram.to_vec().into(), Duration::from_secs(1));
        let chunk = Chunk { index: wanted.chunk, data, file_length, freshness };
        _ = chunk.segment(subject.name, segment);
        if let Some(Known::Data(data)) = wanted.answer(wanted.version.unwrap_or(7), chunk) {
            assert!(data.name().starts_with(subject.name));
        }
    }
});
