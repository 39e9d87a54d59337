//! Output for people. Names of files, records and the errors of servers come from others, so their control characters are escaped: they
//! cannot move the cursor, change colors, or pose as another line. This also holds for pipes, which often end in a terminal.
//!
//! The escapes are those of JSON, such as `\n` and `\u001b`. So escaped JSON has the same value as before.

use std::fmt::{self, Display, Write as _};
use std::io::{self, ErrorKind, Write as _};
use std::sync::OnceLock;

/// The first error from a write to standard output.
static OUTPUT_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Writes one line to standard output. An error does not interrupt the command; [`output_error`] returns it.
pub fn say(line: fmt::Arguments<'_>) {
    if let Err(error) = writeln!(io::stdout(), "{}", Escaped(line)) {
        note_output_error(error);
    }
}

/// Records a failed write to standard output. A closed pipe is no error: its reader has all that it wants, as `head` has.
pub fn note_output_error(error: io::Error) {
    if error.kind() != ErrorKind::BrokenPipe {
        OUTPUT_ERROR.get_or_init(|| error);
    }
}

/// Returns the reason why output was lost, if any was. `main` then exits with 1.
pub fn output_error() -> Option<&'static io::Error> {
    OUTPUT_ERROR.get()
}

/// Writes a text of several lines to standard output. The line breaks must be the program's own.
pub fn say_lines(text: impl Display) {
    text.to_string().lines().for_each(|line| say(format_args!("{line}")));
}

/// Returns a number with a noun whose plural ends in `s`, such as `1 file` or `2 files`.
pub fn counted(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let ending = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

/// Writes an error or a remark to standard error.
pub fn say_error(message: impl Display) {
    _ = writeln!(io::stderr(), "{}", Indented(message));
}

/// Displays a text on one line, with its control characters escaped.
pub struct Escaped<T>(pub T);

impl<T: Display> Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.to_string().chars().try_for_each(|character| match character {
            '\n' => f.write_str("\\n"),
            '\r' => f.write_str("\\r"),
            '\t' => f.write_str("\\t"),
            _ if is_control(character) => write!(f, "\\u{:04x}", u32::from(character)),
            _ => f.write_char(character),
        })
    }
}

/// Displays a message as [`Escaped`] does, but keeps its lines: a parser may point at a column. All lines but the first are indented.
pub struct Indented<T>(pub T);

impl<T: Display> Display for Indented<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.to_string();
        let mut lines = text.lines().map(Escaped);
        lines.next().map_or(Ok(()), |first| first.fmt(f))?;
        lines.try_for_each(|line| write!(f, "\n  {line}"))
    }
}

/// Includes Unicode's separators of lines, and the characters that reorder a line (`Bidi_Control`).
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_letters_stay() {
        let text = "größe 日本\x1b[2J\r\u{9b}\u{202e}\x7f\nnext";
        assert_eq!(Escaped(text).to_string(), r"größe 日本\u001b[2J\r\u009b\u202e\u007f\nnext");
        assert_eq!(Indented("a\x07\nb\x1b\n").to_string(), "a\\u0007\n  b\\u001b");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let text: String = ('\0'..='\u{3000}').flat_map(|character| ['\\', character]).collect();
        let json = Escaped(serde_json::to_string(&text).unwrap()).to_string();
        assert!(!json.contains(is_control));
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }
}
