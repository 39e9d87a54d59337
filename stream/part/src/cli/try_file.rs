//! `smartswitch stream try --file`: tries a filter's predicate on recorded datagrams, without a node.

use std::borrow::Cow;
use std::error::Error;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::ControlFlow;
use std::path::Path;

use clap::{Args, ValueEnum};
use node_part::terminal::{Escaped, note_output_error, say};
use serde::Serialize;
use stream::capture::{Bypass, Entry, Line, Packet, ReadError, Recording};
use stream::predicate::{Datagram, DatagramPredicate};
use stream::syslog::Priority;

use super::summary::{MAX_UNFRAGMENTED_BYTES, Summary};

/// The options of `stream try` that apply only to `--file`.
#[derive(Debug, Args)]
#[group(conflicts_with = "source")]
#[command(next_help_heading = "Options for --file")]
pub(super) struct FileOptions {
    /// Take only a capture's datagrams to this UDP port.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Take only a capture's datagrams to this address.
    #[arg(long, value_name = "ADDRESS")]
    receiver: Option<Ipv4Addr>,
    /// The value of `sender` for lines of text [default: 0.0.0.0]
    #[arg(long, value_name = "ADDRESS")]
    sender: Option<Ipv4Addr>,
    /// What happens to a datagram that cannot be evaluated.
    #[arg(long, value_name = "ACTION", default_value = "pass")]
    on_error: OnError,
    /// Which datagrams are printed before the summary.
    #[arg(long, value_name = "WHICH", default_value = "passed")]
    show: Show,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OnError {
    Pass,
    Drop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Show {
    Passed,
    Dropped,
    Failed,
    None,
}

/// A datagram in the output of `--json`.
#[derive(Serialize)]
struct Shown<'a> {
    number: u64,
    sender: Ipv4Addr,
    text: Cow<'a, str>,
    passes: bool,
    failure: Option<String>,
}

/// Prints the datagrams that `options` select, and then a summary.
///
/// # Errors
/// If the predicate is invalid, or the file cannot be read to its end. A capture that is cut off is no error.
pub(super) fn run(
    path: &Path,
    r#where: &str,
    options: &FileOptions,
    json: bool,
) -> Result<(), Box<dyn Error>> {
    let predicate = DatagramPredicate::compile(r#where)?;
    let name = if path == "-" { "standard input".into() } else { path.to_string_lossy() };
    let unreadable = |error: ReadError| format!("cannot read {name}: {error}");
    let recording = open(path).map_err(unreadable)?;
    let is_capture = recording.is_capture();
    if is_capture && options.sender.is_some() {
        return Err("a capture has its own senders; remove --sender, and compare `sender` in --where".into());
    }
    let summary = Summary {
        is_capture,
        lacks_sender: !is_capture && options.sender.is_none() && r#where.contains("sender"),
        ..Summary::default()
    };
    let mut trial = FileTrial { predicate, options, json, summary };
    let result = match recording.read(|entry| trial.add(entry)) {
        Err(ReadError::CutOff) => {
            trial.summary.cut_off = true;
            Ok(())
        }
        result => result,
    };
    if result.is_ok() || trial.summary.datagrams > 0 {
        if json {
            say(format_args!("{}", serde_json::to_string(&trial.summary)?));
        } else {
            trial.summary.show();
        }
    }
    Ok(result.map_err(unreadable)?)
}

fn open(path: &Path) -> Result<Recording<Box<dyn BufRead>>, ReadError> {
    if path == "-" {
        return Recording::open(Box::new(io::stdin().lock()));
    }
    Recording::open(Box::new(BufReader::new(File::open(path)?)))
}

/// A filter that runs on the entries of a recording.
struct FileTrial<'a> {
    predicate: DatagramPredicate,
    options: &'a FileOptions,
    json: bool,
    summary: Summary,
}

impl FileTrial<'_> {
    /// Counts an entry, and prints it if it is selected. Breaks if standard output takes no more.
    fn add(&mut self, entry: Entry<'_>) -> ControlFlow<()> {
        match entry {
            Entry::Line(Line::Payload(payload)) => {
                return self.evaluate(payload, self.options.sender.unwrap_or(Ipv4Addr::UNSPECIFIED));
            }
            Entry::Line(Line::TooLong) => self.summary.skipped_lines += 1,
            Entry::Packet(packet) if !self.covers(packet) => self.summary.other_packets += 1,
            Entry::Packet(Packet::Datagram { sender, receiver, payload }) => {
                *self.summary.ports.entry(receiver.port()).or_default() += 1;
                return self.evaluate(payload, sender);
            }
            Entry::Packet(Packet::Unfiltered { bypass, .. }) => match bypass {
                Bypass::Fragment => self.summary.fragmented += 1,
                Bypass::Ipv6 => self.summary.ipv6 += 1,
                Bypass::Headers => self.summary.unusual_headers += 1,
            },
            Entry::Packet(Packet::Truncated { .. }) => self.summary.truncated += 1,
            Entry::Packet(Packet::Other) => self.summary.other_packets += 1,
        }
        ControlFlow::Continue(())
    }

    /// Returns `false` if a packet is known to go to another port or receiver than the filter's.
    fn covers(&self, packet: Packet<'_>) -> bool {
        let (address, port) = match packet {
            Packet::Datagram { receiver, .. } | Packet::Truncated { receiver: Some(receiver) } => {
                (IpAddr::V4(*receiver.ip()), receiver.port())
            }
            Packet::Unfiltered { receiver, port, .. } => (receiver, port),
            Packet::Truncated { receiver: None } | Packet::Other => return true,
        };
        // An IPv6 address may belong to the same host as the filter's receiver.
        self.options.port.is_none_or(|wanted| wanted == port)
            && self.options.receiver.is_none_or(|wanted| wanted == address || address.is_ipv6())
    }

    fn evaluate(&mut self, payload: &[u8], sender: Ipv4Addr) -> ControlFlow<()> {
        let summary = &mut self.summary;
        let datagram = Datagram { payload, sender, number: summary.datagrams };
        let matches = self.predicate.matches(datagram);
        let passes = matches.unwrap_or(self.options.on_error == OnError::Pass);
        summary.datagrams += 1;
        summary.passed += u64::from(passes);
        summary.long += u64::from(payload.len() > MAX_UNFRAGMENTED_BYTES);
        match matches {
            Some(true) => summary.matched += 1,
            Some(false) => summary.unmatched += 1,
            None => {
                summary.failed += 1;
                summary.failure = self.predicate.failure(datagram);
                let is_plain_text = Priority::parse(payload).is_none() && !payload.starts_with(b"{");
                summary.without_priority += u64::from(is_plain_text);
            }
        }
        let is_shown = match self.options.show {
            Show::Passed => passes,
            Show::Dropped => !passes,
            Show::Failed => matches.is_none(),
            Show::None => false,
        };
        if !is_shown {
            return ControlFlow::Continue(());
        }
        let failure = if matches.is_none() { summary.failure.clone() } else { None };
        let text = String::from_utf8_lossy(payload);
        if let Err(error) = self.print(&Shown { number: datagram.number, sender, text, passes, failure }) {
            note_output_error(error);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    /// Prints a datagram. Unlike [`say`], this reports a closed pipe, so that an endless input ends with its reader.
    fn print(&self, shown: &Shown<'_>) -> io::Result<()> {
        let mut output = io::stdout().lock();
        if self.json {
            return writeln!(output, "{}", Escaped(serde_json::to_string(shown)?));
        }
        if self.summary.is_capture {
            write!(output, "{}  ", shown.sender)?;
        }
        writeln!(output, "{}", Escaped(&shown.text))?;
        if let (Show::Failed, Some(failure)) = (self.options.show, &shown.failure) {
            writeln!(output, "  {}", Escaped(failure))?;
        }
        Ok(())
    }
}
