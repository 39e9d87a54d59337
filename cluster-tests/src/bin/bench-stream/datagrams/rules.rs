//! The rules that are measured, and the lines that they get.

/// The number of lines that are sent again and again, which is also the maximum in flight.
pub(super) const LINES: usize = 64;

/// One rule in the languages of the node and of rsyslog.
#[derive(Clone, Copy)]
pub(super) struct Rule {
    pub(super) predicate: &'static str,
    pub(super) rsyslog_condition: &'static str,
    /// Makes the line with this index.
    line: fn(usize) -> Line,
}

/// A datagram, and whether its rule keeps it.
pub(super) struct Line {
    pub(super) text: String,
    pub(super) is_kept: bool,
}

pub(super) const RULES: [Rule; 3] = [
    Rule { predicate: "severity <= 4", rsyslog_condition: "$syslogseverity <= 4", line: without_noise },
    Rule {
        predicate: r#"severity <= 4 && !value.contains("healthz")"#,
        rsyslog_condition: r#"$syslogseverity <= 4 and not ($msg contains "healthz")"#,
        line: with_noise,
    },
    Rule { predicate: "value.status >= 500", rsyslog_condition: "$!status >= 500", line: json },
];

impl Rule {
    /// Returns [`LINES`] lines, of which the rule keeps every eighth. It keeps the last, whose arrival shows that all have been handled.
    pub(super) fn lines(self) -> Vec<Line> {
        (0..LINES).map(self.line).collect()
    }
}

/// The facility `local0` with the severities `warning` and `info`.
const WARNING: u8 = 132;
const INFO: u8 = 134;

fn is_kept(index: usize) -> bool {
    index % 8 == 7
}

fn without_noise(index: usize) -> Line {
    access_log(index, if is_kept(index) { WARNING } else { INFO }, "product")
}

/// Half of the warnings are about health checks.
fn with_noise(index: usize) -> Line {
    if index % 8 == 3 { access_log(index, WARNING, "healthz") } else { without_noise(index) }
}

fn access_log(index: usize, priority: u8, path: &str) -> Line {
    let message = format!(
        r#"10.1.2.3 - - [04/Jan/2027:10:00:00 +0000] "GET /{path}/{index} HTTP/1.1" 200 4711 "https://shop.example/" "Mozilla/5.0 (X11; Linux)""#
    );
    with_header(index, priority, &message)
}

fn json(index: usize) -> Line {
    let status = if is_kept(index) { 503 } else { 200 };
    let message = format!(
        r#"{{"time":"2027-01-04T10:00:00Z","client":"10.1.2.3","method":"GET","path":"/product/{index}","status":{status},"bytes":4711,"agent":"Mozilla/5.0"}}"#
    );
    with_header(index, INFO, &message)
}

/// Puts a header of RFC 3164 before the message, as nginx does.
fn with_header(index: usize, priority: u8, message: &str) -> Line {
    Line { text: format!("<{priority}>Jan  4 10:00:00 web1 nginx: {message}"), is_kept: is_kept(index) }
}
