//! The header of a syslog line, by RFC 5424 and by RFC 3164.
//!
//! Few senders follow RFC 3164, so rsyslog's parser is the reference. `samples` lists the lines that are read differently, with the reasons.

#[cfg(test)]
pub(crate) mod samples;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

/// The highest priority: facility 23 with severity 7.
const MAX_PRIORITY: u8 = 191;
/// RFC 5424 lets a message in UTF-8 begin with these bytes.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Many senders put this in front of JSON, and rsyslog's `mmjsonparse` expects it.
const CEE_COOKIE: &[u8] = b"@cee:";
const MONTHS: [[u8; 3]; 12] = [
    *b"jan", *b"feb", *b"mar", *b"apr", *b"may", *b"jun", *b"jul", *b"aug", *b"sep", *b"oct", *b"nov",
    *b"dec",
];

/// The number at the start of a syslog line, such as `<11>`.
#[derive(Clone, Copy, Debug)]
pub struct Priority(u8);

impl Priority {
    /// Reads the priority, and no more of the header. Returns `None` if the datagram does not begin with a valid one.
    pub fn parse(datagram: &[u8]) -> Option<Self> {
        Self::split(datagram).map(|(priority, _)| priority)
    }

    /// Returns the priority, and the bytes after it.
    fn split(datagram: &[u8]) -> Option<(Self, &[u8])> {
        let after_bracket = datagram.strip_prefix(b"<")?;
        let len = after_bracket.iter().take(4).position(|byte| !byte.is_ascii_digit())?;
        let (digits, rest) = after_bracket.split_at(len);
        let rest = rest.strip_prefix(b">")?;
        let priority = std::str::from_utf8(digits).ok()?.parse().ok()?;
        (priority <= MAX_PRIORITY).then_some((Self(priority), rest))
    }

    /// Returns the severity, from 0 for an emergency to 7 for debugging.
    pub fn severity(self) -> u8 {
        self.0 % 8
    }

    /// Returns the facility, from 0 for the kernel to 23 for `local7`.
    pub fn facility(self) -> u8 {
        self.0 / 8
    }
}

/// A datagram, split into its syslog header and its message.
#[derive(Clone, Copy, Debug)]
pub struct LogLine<'d> {
    has_header: bool,
    /// The tag of RFC 3164, such as `nginx[7]:`, or the application of RFC 5424. Empty if the line has neither.
    tag: &'d [u8],
    /// The bytes after the header, with the space that may follow it.
    rest: &'d [u8],
}

impl<'d> LogLine<'d> {
    /// Splits a datagram. One without a header is all message.
    pub fn parse(datagram: &'d [u8]) -> Self {
        let line = trim_terminators(datagram);
        if let Some((_, header)) = Priority::split(line) {
            return Self::parse_rfc_5424(header).unwrap_or_else(|| Self::parse_rfc_3164(header));
        }
        // The lines of files such as /var/log/syslog lack only the priority.
        let tagged = skip_time(line).map(Self::from_host).filter(|line| line.has_evident_tag());
        tagged.unwrap_or(Self { has_header: false, tag: b"", rest: line })
    }

    /// Returns whether the datagram has a priority, or else both a time and a tag.
    pub fn has_header(self) -> bool {
        self.has_header
    }

    /// Returns the name of the sending program, as rsyslog's `programname`: `postfix` for the tag `postfix/smtpd[7]:`. Empty without a tag.
    pub fn program(self) -> &'d [u8] {
        split_before(self.tag, ends_program).0
    }

    /// Returns the message, as rsyslog's `msg`. It lacks the space after the header, a byte order mark, and final line breaks and NULs.
    pub fn message(self) -> &'d [u8] {
        let message = if self.has_header { self.rest.trim_prefix(b" ") } else { self.rest };
        message.trim_prefix(BYTE_ORDER_MARK)
    }

    /// Returns the message if it begins as a JSON object does. An object in the middle of a sentence does not count.
    pub fn json(self) -> Option<&'d [u8]> {
        object_at_start(self.message())
    }

    fn after_header(tag: &'d [u8], rest: &'d [u8]) -> Self {
        Self { has_header: true, tag, rest }
    }

    /// Reads `1 TIME HOST APPLICATION PROCESS MESSAGE_ID STRUCTURED_DATA MESSAGE`. Returns `None` without the version and a time.
    fn parse_rfc_5424(header: &'d [u8]) -> Option<Self> {
        let fields @ [b'-' | b'0'..=b'9', ..] = header.strip_prefix(b"1 ")? else { return None };
        let (application, after_application) = split_word(skip_words(fields, 2));
        Some(Self::after_header(application, skip_structured_data(skip_words(after_application, 2))))
    }

    /// Reads `Jan  5 10:00:00 web1 nginx[7]: MESSAGE`. Senders leave out any of the header's three parts.
    fn parse_rfc_3164(header: &'d [u8]) -> Self {
        let header = header.trim_ascii_start();
        if let Some(after_time) = skip_time(header) {
            return Self::from_host(after_time);
        }
        // Python and HAProxy can send only a priority and a message, whose first words are neither a host nor a tag.
        let line = Self::from_host(header);
        if line.has_evident_tag() { line } else { Self::after_header(b"", header) }
    }

    /// Reads a line of RFC 3164 from its host on, or from its tag if it has no host.
    fn from_host(text: &'d [u8]) -> Self {
        let text = skip_host(text);
        if object_at_start(text).is_some() {
            return Self::after_header(b"", text);
        }
        let (word, after_word) = split_before(text, |byte| matches!(byte, b' ' | b'{'));
        // A tag ends with its first colon. In front of JSON it may have several, as `shop:worker[3]:` does.
        if word.ends_with(b":") && object_at_start(after_word).is_some() {
            return Self::after_header(word, after_word);
        }
        let (name, after_name) = split_before(text, |byte| matches!(byte, b' ' | b':'));
        let (tag, rest) = text.split_at(name.len() + usize::from(after_name.starts_with(b":")));
        Self::after_header(tag, rest)
    }

    /// Returns whether the tag differs from a word of a sentence: it has a colon or a process id, or JSON follows it.
    fn has_evident_tag(self) -> bool {
        if self.tag.is_empty() {
            return false;
        }
        if self.json().is_some() {
            return true;
        }
        let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/%".contains(&byte);
        match split_before(self.tag, |byte| !is_in_name(byte)) {
            ([], _) => false,
            // `10:00:00`, `db1:5432` and `http://db1` have no tag.
            (_, b":") => !matches!(self.rest, [b'0'..=b'9' | b'/', ..]),
            (_, process) => matches!(process, [b'[', .., b'0'..=b'9', b']'] | [b'[', .., b']', b':']),
        }
    }
}

/// Returns whether a byte of a tag ends the program's name, which therefore never has it.
pub(crate) fn ends_program(byte: u8) -> bool {
    !byte.is_ascii_graphic() || matches!(byte, b'[' | b':' | b'/')
}

/// Removes the final line breaks and NULs. Go and HAProxy append a line break, Python a NUL, and Perl both.
fn trim_terminators(mut line: &[u8]) -> &[u8] {
    while let [start @ .., b'\n' | b'\r' | b'\0'] = line {
        line = start;
    }
    line
}

/// Returns the bytes from the opening brace on, if only a byte order mark, the cookie and spaces precede it.
fn object_at_start(message: &[u8]) -> Option<&[u8]> {
    let message = message.trim_ascii_start().trim_prefix(BYTE_ORDER_MARK).trim_ascii_start();
    let message = message.trim_prefix(CEE_COOKIE).trim_ascii_start();
    message.starts_with(b"{").then_some(message)
}

/// Splits a text before the first byte for which `is_end` is true, or else at its end.
fn split_before(text: &[u8], is_end: impl Fn(u8) -> bool) -> (&[u8], &[u8]) {
    text.split_at(text.iter().position(|byte| is_end(*byte)).unwrap_or(text.len()))
}

/// Returns the first word, and the bytes after the spaces that follow it.
fn split_word(text: &[u8]) -> (&[u8], &[u8]) {
    let (word, rest) = split_before(text, |byte| byte == b' ');
    (word, rest.trim_ascii_start())
}

fn skip_words(text: &[u8], count: usize) -> &[u8] {
    (0..count).fold(text, |rest, _| split_word(rest).1)
}

/// Returns the bytes after the structured data of RFC 5424. Data that is missing or does not end is left to the message.
fn skip_structured_data(mut text: &[u8]) -> &[u8] {
    if let [b'-'] | [b'-', b' ', ..] = text {
        return &text[1..];
    }
    while let Some(rest) = skip_structured_element(text) {
        text = rest;
    }
    text
}

/// Returns the bytes after an element such as `[origin ip="10.0.1.1"]`, or `None` if no complete one begins the text.
fn skip_structured_element(text: &[u8]) -> Option<&[u8]> {
    let mut bytes = text.strip_prefix(b"[")?.iter();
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

/// Returns the bytes after the first word, unless that is a tag or the start of JSON.
fn skip_host(text: &[u8]) -> &[u8] {
    match split_before(text, |byte| matches!(byte, b' ' | b':' | b'[' | b'{')).1 {
        rest @ ([] | [b' ', ..]) => rest.trim_ascii_start(),
        [b'{', ..] => text,
        _ => {
            let (word, rest) = split_word(text);
            if !word.ends_with(b":") && is_ip_address(word) { rest } else { text }
        }
    }
}

fn is_ip_address(word: &[u8]) -> bool {
    // A link-local address may have a zone, as in `fe80::1%eth0`.
    let (address, _) = split_before(word.trim_prefix(b"["), |byte| matches!(byte, b']' | b'%'));
    std::str::from_utf8(address).is_ok_and(|address| address.parse::<IpAddr>().is_ok())
}

/// Returns the bytes after a time such as `2027-01-05T10:00:00Z` or `Jan  5 10:00:00`, or `None` if there is no time.
/// The second form may have a year before its month, after its day, or at its end.
fn skip_time(text: &[u8]) -> Option<&[u8]> {
    if let [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, b'T', ..] = text {
        return Some(skip_words(text, 1));
    }
    let (month, after_month @ [b' ', ..]) = skip_year(text).split_first_chunk::<3>()? else { return None };
    if !MONTHS.contains(&month.map(|letter| letter.to_ascii_lowercase())) {
        return None;
    }
    let ([b'0'..=b'9', ..], after_day) = split_word(after_month.trim_ascii_start()) else { return None };
    match split_word(skip_year(after_day)) {
        ([b'0'..=b'9', b':', ..] | [b'0'..=b'9', _, b':', ..], rest) => Some(skip_year(rest)),
        _ => None,
    }
}

fn skip_year(text: &[u8]) -> &[u8] {
    match text {
        [b'1', b'9', b'0'..=b'9', b'0'..=b'9', b' ', rest @ ..]
        | [b'2', b'0', b'0'..=b'9', b'0'..=b'9', b' ', rest @ ..] => rest.trim_ascii_start(),
        _ => text,
    }
}
