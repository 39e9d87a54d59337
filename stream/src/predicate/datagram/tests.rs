use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;
use crate::predicate::samples::{damaged, expression, object};
use crate::syslog::samples::{AS_BY_RSYSLOG, UNLIKE_RSYSLOG};

const NGINX: &[u8] =
    br#"<190>Jan  5 10:00:00 web1 nginx: {"status":"503","seconds":0.7,"request":{"path":"\/cart"},"tags":["a"]}"#;
const GZIP: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xab\x56";

fn datagram(payload: &[u8]) -> Datagram<'_> {
    Datagram { payload, sender: Ipv4Addr::new(10, 0, 1, 7), number: 200 }
}

fn refusal(text: &str) -> String {
    DatagramPredicate::compile(text).unwrap_err().to_string()
}

/// Asserts the result of the compiled tests, which must not allocate, and that of the interpreter.
#[track_caller]
fn assert_without_allocating(text: &str, payload: &[u8], expected: Option<bool>) {
    let predicate = DatagramPredicate::compile(text).unwrap();
    let mut result = None;
    let allocations = allocation_counter::measure(|| result = predicate.matches(datagram(payload)));
    assert_eq!((result, allocations.count_total), (expected, 0), "{text} for {}", payload.escape_ascii());
    assert_eq!(predicate.interpret(datagram(payload)).ok(), expected, "{text}");
}

#[test]
fn usual_predicates_have_their_result_without_allocating() {
    let warnings = r#"severity <= 4 && !value.contains("healthz")"#;
    let cases: &[(&str, &[u8], Option<bool>)] = &[
        (warnings, b"<12>1 - web1 app - - - the disk is full", Some(true)),
        (warnings, b"<13>Jan  5 10:00:00 web1 app: 0 errors", Some(false)),
        (warnings, b"<12>Jan  5 10:00:00 web1 app: GET /healthz", Some(false)),
        (warnings, br#"<12>app: {"path": "/healthz"}"#, Some(false)),
        (warnings, b"<12>app: Latin-1 has \xfc", Some(true)),
        (warnings, b"no priority", None),
        (warnings, b"no priority, but healthz", Some(false)),
        ("facility in [4, 10] || facility == 23", NGINX, Some(true)),
        ("severity <= 4 || number % 100 == 0", NGINX, Some(true)),
        ("sender.startsWith('10.0.1.') && sender != '10.0.1.70'", NGINX, Some(true)),
        ("text.startsWith('<190>') && text.endsWith('}')", NGINX, Some(true)),
        ("value.status >= 500", NGINX, None),
        ("int(value.status) >= 500 && value.seconds >= 0.5", NGINX, Some(true)),
        ("value.request.path.startsWith('/cart')", NGINX, Some(true)),
        ("has(value.level) && value.level <= 3", NGINX, Some(false)),
        ("value.level <= 3", NGINX, None),
        ("value.level <= 3", GZIP, None),
        ("value.level <= 3", b"{\"level\": 3}\0", Some(true)),
        ("value['log.level'] in ['error', 'warn']", b"<14>{\"log.level\": \"warn\"}\n\0", Some(true)),
        ("payload.hasField('status', '503') && payload.hasTextAt(1, '190')", NGINX, Some(true)),
        ("severity <= 4 && text.matches('a+b')", NGINX, Some(false)),
    ];
    for (text, payload, expected) in cases {
        assert_without_allocating(text, payload, *expected);
    }
}

#[test]
fn each_sender_has_its_program_and_message_without_allocating() {
    for (payload, program, message) in [AS_BY_RSYSLOG, UNLIKE_RSYSLOG].concat() {
        let comparison = match std::str::from_utf8(message) {
            Ok(message) => format!("message == {message:?}"),
            Err(_) => "message.startsWith('{') && message.endsWith('}')".to_owned(),
        };
        assert_without_allocating(&format!("program == {program:?} && {comparison}"), payload, Some(true));
    }
}

#[test]
fn a_plain_line_has_no_fields() {
    let guarded = "has(value.status) && value.status >= 500";
    for line in
        ["<11>Jan  5 10:00:00 web1 nginx: exiting", "<11>[1] 2\0", "<11>", "Jan  5 10:00:00 cron: \"a\""]
    {
        for (text, expected) in [
            (guarded, Some(false)),
            ("!has(value.status) || value.status >= 500", Some(true)),
            ("has(value.upstream.status) || has(value['a.b'].c)", Some(false)),
            ("'log.level' in value && value['log.level'].matches('^e')", Some(false)),
            ("has(value.status) || value.level <= 3", None),
            ("value.status >= 500", None),
        ] {
            assert_without_allocating(text, line.as_bytes(), expected);
        }
    }
    let predicate = DatagramPredicate::compile(guarded).unwrap();
    for unreadable in
        [GZIP, b"x^zlib", b"<11>nginx: {\"status\": 503, \"pa", b"{\"status\": 503", b"th\": 1}"]
    {
        assert_eq!(predicate.matches(datagram(unreadable)), None, "{}", unreadable.escape_ascii());
    }
}

#[test]
fn json_is_found_after_each_header_that_rsyslog_reads() {
    for header in
        ["Jan  5 10:00:00 web1 app[7]:", "Jan  5 10:00:00 web1 app ", "Jan  5 2027 10:00:00 web1 app: "]
    {
        let line = format!("<11>{header}{{\"status\": 503}}\n\0");
        assert_without_allocating("value.status >= 500", line.as_bytes(), Some(true));
    }
}

#[test]
fn json_may_have_bytes_that_are_not_utf_8() {
    let line = b"<190>nginx: {\"agent\":\"M\xfcller\",\"status\":503}";
    assert_without_allocating("value.status == 503 && value.agent.endsWith('ller')", line, Some(true));
    assert_without_allocating("value.agent == 'Mller'", line, Some(false));
    assert_without_allocating("value.level <= 3", line, None);
    let long = [&b"{\"agent\":\""[..], &[0xfc; MAX_REPAIRED_LEN], b"\",\"status\":503}"].concat();
    assert_eq!(
        DatagramPredicate::compile("value.status == 503").unwrap().matches(datagram(&long)),
        Some(true)
    );
}

#[test]
fn the_interpreter_evaluates_other_predicates() {
    for text in [
        r"value.matches('web\\d') && !matches(value, '^nginx')",
        "'a' in value.tags && size(text) > 50",
        "payload.hasFieldBetween('seconds', 0.5, 1) && size(payload) > 50",
        "[value.contains('cart')][0]",
        "program.matches('^ng') && size(message) < size(text)",
    ] {
        assert_eq!(DatagramPredicate::compile(text).unwrap().matches(datagram(NGINX)), Some(true), "{text}");
    }
}

#[test]
fn a_failure_names_its_cause() {
    for (text, payload, reason) in [
        ("value.level <= 3", GZIP, r"the datagram is not JSON (the datagram begins with `\x1f\x8b"),
        ("value.level <= 3", b"<11>app: exiting", "the message is not JSON; has() is false"),
        ("severity <= 4", GZIP, "the datagram has no syslog priority"),
        ("value.level <= 3", NGINX, "the field `level` is missing"),
        ("value.status >= 500", NGINX, "a string is compared with a number; int()"),
        ("value.seconds", NGINX, "Unexpected type: got 'float', want 'bool'"),
    ] {
        let failure = DatagramPredicate::compile(text).unwrap().failure(datagram(payload)).unwrap();
        assert!(failure.starts_with(reason), "{failure}");
    }
    assert_eq!(DatagramPredicate::compile("severity <= 4").unwrap().failure(datagram(NGINX)), None);
}

#[test]
fn a_predicate_that_could_hold_a_worker_is_refused() {
    let searches = |count| vec!["text.contains('a')"; count].join(" || ");
    let patterns = |count| vec!["text.matches('[ab]{60}')"; count].join(" || ");
    for (text, reason) in [
        ("value.a.exists(x, value.a.exists(y, x == y))", "a loop"),
        ("text.matches('(a{100}){100}')", "the regular expression `(a{100}){100}` is too large"),
        (&patterns(8), "the regular expression `[ab]{60}` is too large"),
        ("text.matches(value.pattern)", "the pattern of `matches` must be a constant"),
        ("(text + text).matches('a')", "`matches` must search one variable or field"),
        (&["value.a.b.c == 1"; 40].join(" || "), "it could read a datagram more than 100 times"),
        (&searches(101), "it could read a datagram more than 100 times"),
        (
            &format!("size({}) > 5", ["value.a"; 15].join(" + ")),
            "it could read a datagram more than 100 times",
        ),
    ] {
        assert!(refusal(text).starts_with(reason), "{text}: {}", refusal(text));
    }
    let hosts: Vec<_> = (0..1000).map(|host| format!("'10.0.{}.{}'", host / 250, host % 250)).collect();
    for text in [searches(90), patterns(1), format!("sender in [{}]", hosts.join(", "))] {
        DatagramPredicate::compile(&text).unwrap();
    }
}

#[test]
fn mistakes_are_explained() {
    for (text, reason) in [
        ("severity == 'err'", "`severity` is a number, not \"err\""),
        ("'warning' >= severity", "`severity` is a number, not \"warning\""),
        ("facility in ['auth', 'cron']", "`facility` is a number, not \"auth\""),
        (
            "sender in ['10.0.1.7', '10.0.2.0/24']",
            "`sender` is an IPv4 address, and never equals \"10.0.2.0/24\"",
        ),
        (
            "key == 'a'",
            "`key` is not known; there are `value`, `message`, `program`, `text`, `payload`, `severity`, `facility`, `sender` and `number`",
        ),
        ("program in ['cron', 'sshd:']", "`program` never has \"sshd:\""),
        ("program.startsWith('postfix/')", "`program` never has \"postfix/\""),
        ("text.hasText('a')", "`hasText` is a method of `payload`"),
        ("payload.hasTextAt('a')", "`hasTextAt` is a method of `payload`"),
        ("text.matches('(')", "`(` is not a valid regular expression"),
        ("text.contain('a')", "there is no function `contain`"),
    ] {
        assert!(refusal(text).starts_with(reason), "{text}: {}", refusal(text));
    }
}

/// A call of a method of `payload`.
#[derive(Clone, Debug)]
enum Search {
    Text(String),
    TextAt(usize, String),
    Field(String, String),
    FieldBetween(String, std::ops::RangeInclusive<f64>),
}

impl Search {
    fn expression(&self) -> String {
        let literal = |text: &str| {
            let escapes = text.chars().map(|character| format!("\\U{:08x}", u32::from(character)));
            format!("'{}'", String::from_iter(escapes))
        };
        match self {
            Self::Text(text) => format!("payload.hasText({})", literal(text)),
            Self::TextAt(offset, text) => format!("payload.hasTextAt({offset}, {})", literal(text)),
            Self::Field(name, text) => format!("payload.hasField('{name}', {})", literal(text)),
            Self::FieldBetween(name, range) => {
                format!("payload.hasFieldBetween('{name}', {:?}, {:?})", range.start(), range.end())
            }
        }
    }
}

/// The released meaning of the methods. It must not change, and so shares no code with the product.
fn released_meaning(search: &Search, payload: &[u8]) -> bool {
    let values_of = |name: &str| -> Vec<&[u8]> {
        let quoted = format!("\"{name}\"");
        let ends = memchr::memmem::find_iter(payload, &quoted).map(|start| start + quoted.len());
        let values = ends.filter_map(|end| payload[end..].trim_ascii_start().strip_prefix(b":"));
        values.map(<[u8]>::trim_ascii_start).collect()
    };
    match search {
        Search::Text(text) => memchr::memmem::find(payload, text.as_bytes()).is_some(),
        Search::TextAt(offset, text) => {
            payload.get(*offset..).is_some_and(|rest| rest.starts_with(text.as_bytes()))
        }
        Search::Field(name, text) => {
            values_of(name).iter().any(|value| value.starts_with(format!("\"{text}\"").as_bytes()))
        }
        Search::FieldBetween(name, range) => values_of(name).iter().any(|value| {
            let number = value.iter().take_while(|byte| b"0123456789-+.eE".contains(byte));
            let number: String = number.map(|byte| char::from(*byte)).collect();
            number.parse().is_ok_and(|number: f64| range.contains(&number))
        }),
    }
}

fn search() -> impl Strategy<Value = Search> {
    let name = || "[abc]";
    let text = || prop_oneof!["(|a|ab|5|\\{|\"a\"|\\\\|\\\\/b\\\\n|\n\t|\0|ü|\u{fffd}|')", ".{0,3}"];
    let limit = || {
        prop_oneof![
            select(&[f64::MIN, -5.0, -0.0, 0.1, 4.0, 5.0, 1e19, f64::MAX][..]),
            prop::num::f64::NORMAL
        ]
    };
    prop_oneof![
        text().prop_map(Search::Text),
        (0..8_usize, text()).prop_map(|(offset, text)| Search::TextAt(offset, text)),
        (name(), text()).prop_map(|(name, text)| Search::Field(name, text)),
        (name(), limit(), limit()).prop_map(|(name, least, most)| Search::FieldBetween(name, least..=most)),
    ]
}

fn payloads() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let header =
        select(&["", "", "<4>", "<45>Jan  5 10:00:00 web1 app: ", "<0>1 - - - - - - ", "<4>ab:", "ab "][..]);
    let message = prop_oneof![8 => object(), 1 => "(5|ab|\\[5\\]|\"ab\"|)"];
    let text = (header, message, select(&["", "\n", "\0"][..]))
        .prop_map(|(header, message, end)| format!("{header}{message}{end}"));
    prop::collection::vec(damaged(text), 20)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn compiled_tests_agree_with_the_interpreter(
        text in expression(&VARIABLES.map(|(name, _)| name)),
        payloads in payloads(),
    ) {
        let predicate = match DatagramPredicate::compile(&text) {
            Err(NoPredicate::Unsuitable(_)) => return Err(TestCaseError::reject("a comparison is never true")),
            predicate => predicate.unwrap(),
        };
        for payload in &payloads {
            let interpreted = predicate.interpret(datagram(payload)).ok();
            prop_assert_eq!(predicate.matches(datagram(payload)), interpreted, "{}", payload.escape_ascii());
        }
    }

    #[test]
    fn searches_in_the_payload_keep_their_released_meaning(search in search(), payloads in payloads()) {
        let predicate = DatagramPredicate::compile(&search.expression()).unwrap();
        for payload in &payloads {
            let expected = released_meaning(&search, payload);
            prop_assert_eq!(predicate.expression.compiled.evaluate(&datagram(payload)), Ok(expected));
            prop_assert_eq!(predicate.interpret(datagram(payload)), Ok(expected));
        }
    }
}
