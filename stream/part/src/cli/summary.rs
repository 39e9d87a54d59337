//! The summary of `smartswitch stream try --file`.

use std::collections::BTreeMap;

use node_part::terminal::say;
use serde::Serialize;
use stream::capture::MAX_PAYLOAD_BYTES;

/// Maximum UDP payload that needs no fragments with an MTU of 1500.
pub(super) const MAX_UNFRAGMENTED_BYTES: usize = 1472;

/// The counts of a trial. They are also the last line of `--json`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Summary {
    /// Datagrams that the filter got: the sum of `matched`, `unmatched` and `failed`.
    pub(super) datagrams: u64,
    /// Datagrams that matched, or that passed by `--on-error`.
    pub(super) passed: u64,
    pub(super) matched: u64,
    pub(super) unmatched: u64,
    /// Datagrams that could not be evaluated.
    pub(super) failed: u64,
    /// Why the last failed datagram could not be evaluated.
    pub(super) failure: Option<String>,
    /// Failed datagrams that begin neither with a syslog priority nor with a JSON object.
    pub(super) without_priority: u64,
    /// Evaluated datagrams with more than [`MAX_UNFRAGMENTED_BYTES`].
    pub(super) long: u64,
    /// Lines that are too long for a datagram.
    pub(super) skipped_lines: u64,
    /// Datagrams that pass unfiltered because they are fragmented.
    pub(super) fragmented: u64,
    /// Datagrams that pass unfiltered because they use IPv6.
    pub(super) ipv6: u64,
    /// Datagrams that pass unfiltered because of their IP options, VLAN tags or lengths.
    pub(super) unusual_headers: u64,
    /// Packets whose end is missing because of the snapshot length.
    pub(super) truncated: u64,
    /// Packets of other protocols, ports or receivers, and later fragments.
    pub(super) other_packets: u64,
    /// Whether the capture ends within a packet.
    pub(super) cut_off: bool,
    /// The number of evaluated datagrams for each destination port of a capture.
    #[serde(skip)]
    pub(super) ports: BTreeMap<u16, u64>,
    #[serde(skip)]
    pub(super) is_capture: bool,
    /// Whether the predicate mentions `sender`, although the input has no addresses.
    #[serde(skip)]
    pub(super) lacks_sender: bool,
}

impl Summary {
    /// Prints the counts, and a note for each way in which a running filter may differ from them.
    pub(super) fn show(&self) {
        let Self { datagrams, passed, matched, unmatched, failed, .. } = self;
        say(format_args!(
            "{passed} of {datagrams} datagrams would pass: {matched} matched, {unmatched} did not, {failed} could not be evaluated"
        ));
        if let Some(failure) = &self.failure {
            say(format_args!("  the last that could not be evaluated: {failure}"));
        }
        if self.without_priority > 0 && !self.is_capture {
            say(format_args!(
                "  lines without a syslog priority such as <11>: {}. Files such as /var/log/syslog omit it; try a capture by `tcpdump -w`",
                self.without_priority
            ));
        }
        let long = format!(
            "longer than {MAX_UNFRAGMENTED_BYTES} bytes, so with an MTU of 1500 they would pass unfiltered"
        );
        let skipped =
            format!("lines that were skipped, because a datagram has at most {MAX_PAYLOAD_BYTES} bytes");
        for (count, what) in [
            (self.long, long.as_str()),
            (self.skipped_lines, &skipped),
            (self.fragmented, "fragmented datagrams, which pass unfiltered"),
            (self.ipv6, "IPv6 datagrams, which pass unfiltered"),
            (
                self.unusual_headers,
                "datagrams with IP options, Q-in-Q or wrong lengths, which pass unfiltered",
            ),
            (
                self.truncated,
                "packets that were skipped, because the capture lacks their end (use `tcpdump -s 0`)",
            ),
            (self.other_packets, "other packets"),
        ] {
            if count > 0 {
                say(format_args!("  {what}: {count}"));
            }
        }
        if self.ports.len() > 1
            && let Some((port, count)) = self.ports.iter().max_by_key(|(_, count)| **count)
        {
            say(format_args!(
                "  the datagrams go to {} ports, {count} of them to port {port}; choose the filter's with --port",
                self.ports.len()
            ));
        }
        if self.lacks_sender {
            say(format_args!("  lines have no addresses, so `sender` was \"0.0.0.0\"; set it with --sender"));
        }
        if self.cut_off {
            say(format_args!("  the capture is cut off, so its last packet was skipped"));
        }
    }
}
