//! Datagrams of any bytes, with syslog headers and JSON: the compiled tests of a filter agree with the interpreter.
#![no_main]

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use stream::predicate::{Datagram, DatagramPredicate};
use stream::syslog::LogLine;

const EXPRESSIONS: [&str; 8] = [
    "severity <= 4 && facility != 3 && !value.contains('ab')",
    "program in ['a', ''] && message.startsWith('ab') || message.endsWith('b') || message < 'a'",
    "!has(value.a.b) || 'b' in value",
    "value.a == 5 || value.a.b > -3.5",
    "has(value.a) && value.a.startsWith('ab')",
    "int(value.a) % 2 == 0 || double(value['b']) < 1",
    "value.a in ['x', null, true] || value.a < 'b'",
    "payload.hasField('a', 'x') || payload.hasFieldBetween('a', 0, 5) || payload.hasTextAt(3, 'ab')",
];

static PREDICATES: LazyLock<[DatagramPredicate; 8]> =
    LazyLock::new(|| EXPRESSIONS.map(|text| DatagramPredicate::compile(text).expect("a predicate")));

fuzz_target!(|data: &[u8]| {
    // The prefixes lead the fuzzer to the code behind the first bytes.
    for prefix in ["", "<11>", "<11>1 - - - - - ", "<11>Jan  5 10:00:00 ", "{\"a\":"] {
        let payload = [prefix.as_bytes(), data].concat();
        let line = LogLine::parse(&payload);
        assert!(line.program().len() + line.message().len() <= payload.len());
        assert!(line.program().iter().all(u8::is_ascii_graphic));
        assert!(line.json().is_none_or(|json| json.starts_with(b"{") && line.message().ends_with(json)));
        let terminated = [&payload[..], b"\n\0"].concat();
        let same = LogLine::parse(&terminated);
        assert_eq!((same.program(), same.message()), (line.program(), line.message()));
        let datagram = Datagram { payload: &payload, sender: Ipv4Addr::LOCALHOST, number: 0 };
        for predicate in &*PREDICATES {
            assert_eq!(predicate.matches(datagram), predicate.interpret(datagram).ok(), "{predicate:?}");
        }
    }
});
