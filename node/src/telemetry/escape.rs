//! Escapes the control characters in the log, so that each event is one line and stays text in a terminal.

use std::fmt;
use std::io::{self, Write};

use node_part::terminal::Escaped;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Formats the message and the fields of the text log. The level keeps its color.
pub(super) struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        write!(writer, "{}", Escaped(text))
    }
}

/// Standard error for the JSON log, which writes each event at once. JSON itself escapes only the first 32 characters.
pub(super) struct EscapedJson;

impl Write for EscapedJson {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = format!("{}\n", Escaped(String::from_utf8_lossy(event.trim_ascii_end())));
        io::stderr().write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
