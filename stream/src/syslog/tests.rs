use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::samples::{AS_BY_RSYSLOG, UNLIKE_RSYSLOG};
use super::*;
use crate::predicate::samples::damaged;

/// Headers without their priority, as senders write them.
const HEADERS: [&str; 21] = [
    "",
    "app: ",
    "app[7]:",
    "@cee:",
    "Jan  5 10:00:00 ",
    "Jan  5 10:00:00 web1 ",
    "Jan  5 10:00:00 web1 app ",
    "Jan  5 10:00:00 web1 app[7]:",
    "Jan  5 10:00:00 app:",
    "Jan  5 10:00:00 fe80::1%eth0 app: ",
    "Jan  5 10:00:00 [fe80::1] shop:worker[3]: ",
    "Jan  5 2027 10:00:00 web1 app: ",
    "Jan 15 10:00:00 web1 nginx: ",
    "Jan  5 10:00:00 3f2a9c[812]: ",
    "Jan  5 10:00:00 web1 app[7]: @cee: ",
    "2027-01-05T10:00:00Z web1 app[7]: ",
    "1 - - - - - - ",
    "1 2027-01-05T10:00:00.5+01:00 web1 app 7 ID47 - \u{feff}",
    "1 2027-01-05T10:00:00Z web1 app - - [timeQuality tzKnown=\"1\"] ",
    "1 2027-01-05T10:00:00Z web1 app - - [a b=\"\\\"\\] {\"][c d=\"] {\"] @cee:",
    "1 2027-01-05T10:00:00Z {web1 app - - - ",
];
/// Headers in which `PROGRAM` stands for the program's name.
const TAGGED_HEADERS: [&str; 9] = [
    "<11>PROGRAM: ",
    "<11>PROGRAM[7]:",
    "<11>Jan  5 10:00:00 PROGRAM[7]: ",
    "<11>Jan  5 10:00:00 web1 PROGRAM ",
    "<11>Jan 15 2027 10:00:00 web1 PROGRAM/worker[7]: ",
    "<11>2027-01-05T10:00:00Z 10.0.1.7 PROGRAM: ",
    "<11>1 - - PROGRAM - - - ",
    "<11>1 2027-01-05T10:00:00Z web1 PROGRAM 7 ID47 [a b=\"\\] \"][c] \u{feff}",
    "Jan  5 10:00:00 web1 PROGRAM[7]: ",
];
const TERMINATORS: [&str; 5] = ["", "\n", "\0", "\n\0", "\r\n"];

#[test]
fn only_a_valid_priority_is_read() {
    for text in ["", "<", "<>", "<11", "11>", " <11>", "<192>", "<999>", "<0011>", "<+1>", "<-1>", "<1a>"] {
        assert!(Priority::parse(text.as_bytes()).is_none(), "{text}");
    }
}

#[test]
fn the_samples_have_their_program_and_message() {
    let shown = |bytes: &[u8]| bytes.escape_ascii().to_string();
    for (datagram, program, message) in [AS_BY_RSYSLOG, UNLIKE_RSYSLOG].concat() {
        let line = LogLine::parse(datagram);
        let found = (shown(line.program()), shown(line.message()));
        assert_eq!(found, (program.to_owned(), shown(message)), "{}", shown(datagram));
    }
}

#[test]
fn an_object_in_a_sentence_is_not_the_message() {
    for header in HEADERS {
        let datagram = format!("<11>{header}cannot parse this: {{\"status\": 200}}");
        assert_eq!(LogLine::parse(datagram.as_bytes()).json(), None, "{datagram}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn the_priority_and_the_object_are_found(
        facility in 0..24_u8,
        severity in 0..8_u8,
        header in select(&HEADERS[..]),
        object in r#"\{[ a:"\[\]{}-]{0,20}"#,
        terminator in select(&TERMINATORS[..]),
    ) {
        let datagram = format!("<{}>{header}{object}{terminator}", facility * 8 + severity);
        let priority = Priority::parse(datagram.as_bytes()).unwrap();
        prop_assert_eq!((priority.facility(), priority.severity()), (facility, severity));
        prop_assert_eq!(LogLine::parse(datagram.as_bytes()).json(), Some(object.as_bytes()));
    }

    #[test]
    fn the_program_and_the_message_are_found(
        header in select(&TAGGED_HEADERS[..]),
        program in "[a-z][a-z0-9._-]{0,8}",
        message in r#"[A1ü"\[-][ a1:"\[\]/\n-]{0,20}[a:\]]"#,
        terminator in select(&TERMINATORS[..]),
    ) {
        let datagram = format!("{}{message}{terminator}", header.replace("PROGRAM", &program));
        let line = LogLine::parse(datagram.as_bytes());
        prop_assert_eq!((line.program(), line.message()), (program.as_bytes(), message.as_bytes()));
    }

    #[test]
    fn a_sentence_after_a_priority_loses_no_word(priority in "(<11>)?", message in "[A-Za-z][A-Za-z0-9 =.,]{0,30}") {
        let datagram = format!("{priority}{message}\0");
        let line = LogLine::parse(datagram.as_bytes());
        prop_assert_eq!((line.program(), line.message()), (&b""[..], message.as_bytes()));
    }

    #[test]
    fn the_message_of_a_damaged_line_is_its_end(
        datagram in damaged(("(<11>)?", select(&HEADERS[..]), r#"[ a:"\\\[\]{-]{0,20}"#).prop_map(|(a, b, c)| a + b + &c)),
        len in 0..120_usize,
    ) {
        let datagram = &datagram[..len.min(datagram.len())];
        let line = LogLine::parse(datagram);
        prop_assert!(trim_terminators(datagram).ends_with(line.message()));
        prop_assert!(line.program().len() + line.message().len() <= datagram.len());
        assert!(line.json().is_none_or(|json| json.starts_with(b"{") && line.message().ends_with(json)));
    }
}
