//! Messages of logins, and what is protected after them.
#![no_main]

use bytes::BytesMut;
use hdfs_bridge::login::{ANY_PROTECTION, Account, Encryption, Protection, answer, challenge, check};
use hdfs_bridge::protection::{Layer, Side};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let account = Account { name: "name".to_owned(), password: "password".to_owned() };
    _ = check(data, "n1", ANY_PROTECTION, |_| Some("password".to_owned()));
    _ = answer(data, &account, "c1", Protection::Authentication);
    for protection in [Protection::Integrity, Protection::Privacy(Encryption::TripleDes)] {
        let Ok((login, ..)) = answer(challenge("n1", ANY_PROTECTION).as_bytes(), &account, "c1", protection)
        else {
            return;
        };
        let [Some(mut sender), Some(mut receiver)] =
            [true, false].map(|seals| Layer::new(&login, Side::Client, seals))
        else {
            return;
        };
        let (mut sealed, mut opened) = (BytesMut::new(), BytesMut::new());
        sender.seal(data, &mut sealed);
        assert_eq!(receiver.open(&mut sealed, &mut opened), Ok(()));
        assert_eq!(opened, data);
        _ = receiver.open(&mut BytesMut::from(data), &mut opened);
    }
});
