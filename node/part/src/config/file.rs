//! The files of a configuration: one that is named, and those in the folder `conf.d` beside it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::Document;

/// The texts of a configuration.
#[derive(Clone, Debug)]
pub struct File {
    /// Name and text of each file, the named one first.
    texts: Vec<(String, String)>,
    /// Section, key and value of each option of the command line that stands for a key.
    pub options: Vec<(&'static str, &'static str, String)>,
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Unreadable {
    #[error("cannot read {name}: {source}; check the path and its permissions")]
    File { name: String, source: io::Error },
    #[error("cannot read {name}: it is no text; a configuration is TOML in UTF-8")]
    NoText { name: String },
}

impl Unreadable {
    fn new(path: &Path, source: io::Error) -> Self {
        let name = path.display().to_string();
        if source.kind() == ErrorKind::InvalidData {
            Self::NoText { name }
        } else {
            Self::File { name, source }
        }
    }
}

impl File {
    /// A configuration of one text. `name` is its name in messages.
    pub fn new(name: &str, text: &str) -> Self {
        Self { texts: vec![(name.to_owned(), text.to_owned())], options: Vec::new() }
    }

    /// Reads the file at `path`, and then `conf.d/*.toml` beside it in the order of their names.
    ///
    /// # Errors
    /// [`Unreadable`]
    pub fn open(path: &Path) -> Result<Self, Unreadable> {
        let read = |path: &Path| match fs::read_to_string(path) {
            Ok(text) => Ok((path.display().to_string(), text)),
            Err(source) => Err(Unreadable::new(path, source)),
        };
        let mut texts = vec![read(path)?];
        let folder = path.with_file_name("conf.d");
        for path in additions(&folder).map_err(|source| Unreadable::new(&folder, source))? {
            texts.push(read(&path)?);
        }
        Ok(Self { texts, options: Vec::new() })
    }

    /// Parses the texts, and puts the options in place of their keys.
    pub fn document(&self) -> Document<'_> {
        let mut document =
            Document::parse_all(self.texts.iter().map(|(name, text)| (name.as_str(), text.as_str())));
        self.options.iter().for_each(|(section, key, value)| document.set(section, key, value));
        document
    }
}

/// Lists the TOML files of a folder that need not exist. Hidden files belong to editors.
fn additions(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| {
        name.as_encoded_bytes().ends_with(b".toml") && !name.as_encoded_bytes().starts_with(b".")
    });
    names.sort();
    Ok(names.iter().map(|name| folder.join(name)).collect())
}
