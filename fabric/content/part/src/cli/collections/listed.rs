//! The files that the operator lists with `--files-from`.

use std::io::{self, BufRead, BufReader, Read as _};
use std::iter;
use std::path::Path;

use fabric_web::collection::listed_path;
use node_part::BoxError;
use percent_encoding::percent_decode_str;

use super::bucket::{Account, ManyObjects};
use super::{Collection, ExpandOptions, File, OriginClient, Page, encode, encode_name, model};
use crate::jobs::describe::Description;

/// Maximum length of a line. No URL with a longer path reaches an origin.
const MAX_LINE_BYTES: u64 = 8 << 10;
/// Lines that are read at a time.
const PAGE_LINES: usize = 1000;

/// Returns the files of `list`, whose paths are relative to `path` of the origin `name`.
pub(super) fn expand(
    options: &ExpandOptions<'_>,
    list: &Path,
    name: &str,
    path: &str,
    description: Option<Description>,
) -> Result<Collection, BoxError> {
    let label = list.display().to_string();
    let input: Box<dyn BufRead> = if list == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        let file = std::fs::File::open(list).map_err(|error| format!("cannot read {label}: {error}"))?;
        Box::new(BufReader::new(file))
    };
    let front = encode(name);
    let base = format!("{front}/{}", encode_name(&percent_decode_str(path).decode_utf8()?));
    let mut lines =
        Lines { input, label, base: base.trim_end_matches('/').to_owned(), number: 0, error: None };
    let pages = iter::from_fn(move || lines.next_page().transpose());
    let given = options.headers.clone();
    Ok(match description {
        Some(Description::Http(server)) if server.kind == "s3" => {
            let account = Account::new(&server.url.parse()?, &front, &given);
            Collection::paged(pages, ManyObjects::new(account, OriginClient::new(options, name).ok()))
        }
        Some(Description::Http(server)) if server.kind == "huggingface" => {
            Collection::paged(pages, model::with_token(given))
        }
        _ => Collection::paged(pages, given),
    })
}

struct Lines {
    input: Box<dyn BufRead>,
    /// The list's name in messages.
    label: String,
    /// `/ORIGIN/PATH`, encoded as in a URL.
    base: String,
    /// The number of the last line that was read.
    number: u64,
    /// The error that has ended the last page.
    error: Option<BoxError>,
}

impl Lines {
    /// Returns `None` at the end of the list. The error of a line follows the page with the lines before it.
    fn next_page(&mut self) -> Result<Option<Page>, BoxError> {
        let mut files = Vec::new();
        while self.error.is_none() && files.len() < PAGE_LINES {
            match self.next_file() {
                Ok(Some(file)) => files.push(file),
                Ok(None) => break,
                Err(error) => self.error = Some(error),
            }
        }
        if !files.is_empty() {
            return Ok(Some(files.into()));
        }
        self.error.take().map_or(Ok(None), Err)
    }

    fn next_file(&mut self) -> Result<Option<File>, BoxError> {
        while let Some(line) = self.next_line()? {
            if let Some(path) = listed_path(&line).map_err(|error| self.error(error))? {
                return Ok(Some(File { path: format!("{}/{}", self.base, encode_name(path)), length: None }));
            }
        }
        Ok(None)
    }

    fn next_line(&mut self) -> Result<Option<Vec<u8>>, BoxError> {
        self.number += 1;
        let mut line = Vec::new();
        let read = self.input.by_ref().take(MAX_LINE_BYTES + 1).read_until(b'\n', &mut line);
        match read.map_err(|error| self.error(error))? as u64 {
            0 => Ok(None),
            1..=MAX_LINE_BYTES => Ok(Some(line)),
            _ => Err(self.error(format_args!("it has more than {MAX_LINE_BYTES} bytes"))),
        }
    }

    fn error(&self, reason: impl std::fmt::Display) -> BoxError {
        format!("{}, line {}: {reason}; nothing is fetched from this line on", self.label, self.number).into()
    }
}
