//! The header of a syslog message, by RFC 5424 and by RFC 3164.

/// The highest priority: facility 23 with severity 7.
const MAX_PRIORITY: u8 = 191;
/// RFC 5424 lets a message in UTF-8 begin with these bytes.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Many senders put this in front of JSON, and rsyslog's `mmjsonparse` expects it.
const CEE_COOKIE: &[u8] = b"@cee:";
/// Number of fields between the version and the structured data of RFC 5424: time, host, application, process and message id.
const RFC_5424_FIELDS: usize = 5;
const MONTHS: [&[u8]; 12] =
    [b"Jan", b"Feb", b"Mar", b"Apr", b"May", b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec"];

/// A datagram that begins with a priority, such as `<11>`.
#[derive(Clone, Copy, Debug)]
pub struct Syslog<'d> {
    priority: u8,
    /// The bytes after the priority.
    rest: &'d [u8],
}

impl<'d> Syslog<'d> {
    /// Reads the priority. Returns `None` if the datagram does not begin with a valid one.
    pub fn parse(datagram: &'d [u8]) -> Option<Self> {
        let after_bracket = datagram.strip_prefix(b"<")?;
        let len = after_bracket.iter().take(4).position(|byte| !byte.is_ascii_digit())?;
        let (digits, rest) = after_bracket.split_at(len);
        let rest = rest.strip_prefix(b">")?;
        let priority = std::str::from_utf8(digits).ok()?.parse().ok()?;
        (priority <= MAX_PRIORITY).then_some(Self { priority, rest })
    }

    /// Returns the severity, from 0 for an emergency to 7 for debugging.
    pub fn severity(self) -> u8 {
        self.priority % 8
    }

    /// Returns the facility, from 0 for the kernel to 23 for `local7`.
    pub fn facility(self) -> u8 {
        self.priority / 8
    }

    /// Returns the message if it begins as a JSON object does. An object in the middle of a sentence does not count.
    pub fn json(self) -> Option<&'d [u8]> {
        let message = match self.rest.strip_prefix(b"1 ") {
            Some(header) => rfc_5424_message(header)?,
            None => rfc_3164_message(self.rest),
        };
        object_at_start(message)
    }
}

/// Returns the bytes from the opening brace on, if only a byte order mark, the cookie and spaces precede it.
fn object_at_start(message: &[u8]) -> Option<&[u8]> {
    let message = message.trim_prefix(BYTE_ORDER_MARK).trim_ascii_start();
    let message = message.trim_prefix(CEE_COOKIE).trim_ascii_start();
    message.starts_with(b"{").then_some(message)
}

/// Returns the first word, and the bytes after the spaces that follow it.
fn split_word(text: &[u8]) -> (&[u8], &[u8]) {
    let len = text.iter().position(|byte| *byte == b' ').unwrap_or(text.len());
    (&text[..len], text[len..].trim_ascii_start())
}

fn skip_words(text: &[u8], count: usize) -> &[u8] {
    (0..count).fold(text, |rest, _| split_word(rest).1)
}

/// Returns the message. `header` begins after the version.
fn rfc_5424_message(header: &[u8]) -> Option<&[u8]> {
    let mut rest = skip_words(header, RFC_5424_FIELDS);
    if let Some(message) = rest.strip_prefix(b"- ") {
        return Some(message);
    }
    while rest.starts_with(b"[") {
        rest = skip_structured_element(rest)?;
    }
    rest.strip_prefix(b" ")
}

/// Returns the bytes after an element such as `[origin ip="10.0.1.1"]`, or `None` if it does not end.
fn skip_structured_element(element: &[u8]) -> Option<&[u8]> {
    let mut bytes = element.iter();
    let mut is_quoted = false;
    loop {
        match bytes.next()? {
            b'\\' if is_quoted => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b']' if !is_quoted => return Some(bytes.as_slice()),
            _ => {}
        }
    }
}

/// Returns the message. The full header is `Jan  5 10:00:00 web1 nginx[7]: `, but senders leave out any of its three parts.
fn rfc_3164_message(header: &[u8]) -> &[u8] {
    let mut rest = header.trim_ascii_start();
    if let Some(after_time) = skip_time(rest) {
        let (host, after_host) = split_word(after_time);
        if object_at_start(after_time).is_some() {
            return after_time;
        }
        if host.ends_with(b":") {
            return after_host;
        }
        rest = after_host;
    }
    let (tag, after_tag) = split_word(rest);
    if tag.ends_with(b":") && object_at_start(rest).is_none() { after_tag } else { rest }
}

/// Returns the bytes after a time such as `Jan  5 10:00:00` or `2027-01-05T10:00:00Z`, or `None` if there is no time.
fn skip_time(header: &[u8]) -> Option<&[u8]> {
    let (word, rest) = split_word(header);
    if MONTHS.contains(&word) {
        return Some(skip_words(rest, 2));
    }
    matches!(word, [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, b'T', ..]).then_some(rest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Headers without their priority, as senders write them.
    const HEADERS: [&str; 14] = [
        "",
        "app: ",
        "@cee:",
        "Jan  5 10:00:00 ",
        "Jan  5 10:00:00 web1 ",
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

    #[test]
    fn only_a_valid_priority_is_read() {
        for text in ["", "<", "<>", "<11", "11>", " <11>", "<192>", "<999>", "<0011>", "<+1>", "<-1>", "<1a>"]
        {
            assert!(Syslog::parse(text.as_bytes()).is_none(), "{text}");
        }
    }

    #[test]
    fn an_object_in_a_sentence_is_not_the_message() {
        for header in HEADERS {
            let datagram = format!("<11>{header}cannot parse this: {{\"status\": 200}}");
            assert_eq!(Syslog::parse(datagram.as_bytes()).unwrap().json(), None, "{datagram}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

        #[test]
        fn the_priority_and_the_object_are_found(
            facility in 0..24_u8,
            severity in 0..8_u8,
            header in prop::sample::select(&HEADERS[..]),
            object in r#"\{[ a:"\[\]{}-]{0,20}"#,
        ) {
            let datagram = format!("<{}>{header}{object}", facility * 8 + severity);
            let syslog = Syslog::parse(datagram.as_bytes()).unwrap();
            prop_assert_eq!((syslog.facility(), syslog.severity()), (facility, severity));
            prop_assert_eq!(syslog.json(), Some(object.as_bytes()));
        }

        #[test]
        fn the_message_of_a_damaged_header_is_an_end_of_the_datagram(
            header in prop::sample::select(&HEADERS[..]),
            len in 0..80_usize,
            tail in r#"[ a:"\\\[\]{-]{0,20}"#,
        ) {
            let datagram = [b"<11>", &header.as_bytes()[..len.min(header.len())], tail.as_bytes()].concat();
            if let Some(json) = Syslog::parse(&datagram).unwrap().json() {
                assert!(json.starts_with(b"{") && datagram.ends_with(json));
            }
        }
    }
}
