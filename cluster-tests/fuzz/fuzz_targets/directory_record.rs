//! Records from bytes: no panic, and a record that was read is written the same.
#![no_main]

use libfuzzer_sys::fuzz_target;
use naming_directory::frame;
use naming_directory::log::Record;

fuzz_target!(|data: &[u8]| {
    check(data);
    // Payloads with correct checksums, each after its kind and its length.
    let (mut rest, mut bytes) = (data, Vec::new());
    while let [kind, len, behind @ ..] = rest {
        let (payload, behind) = behind.split_at(usize::from(*len).min(behind.len()));
        rest = behind;
        frame::write(&mut bytes, kind % 8, payload);
    }
    check(&bytes);
});

fn check(mut bytes: &[u8]) {
    while let Ok((record, rest)) = Record::read(bytes) {
        let mut again = Vec::new();
        record.write(&mut again);
        assert_eq!(Record::read(&again).expect("a record that was read").0, record);
        bytes = rest;
    }
}
