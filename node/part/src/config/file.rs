//! The files of a configuration: one that is named, and those in the folder `conf.d` beside it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::{ByteSize, Document};

/// The texts of a configuration.
#[derive(Clone, Debug)]
pub struct File {
    /// Name and text of each file, the named one first.
    texts: Vec<(String, String)>,
    /// Section, key and value of each option of the command line that stands for a key.
    pub options: Vec<(&'static str, &'static str, String)>,
    /// The changes that the fleet's shared configuration makes to the texts.
    pub overlay: Overlay,
}

/// Sections from another source than the node's files, and the sections of the files that they replace.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    /// The name of the source in messages.
    pub name: String,
    /// The added sections, as TOML.
    pub text: String,
    /// The sections that are left out. Each is given by its list, such as `pool`, and its index in that list.
    pub hidden: Vec<(&'static str, usize)>,
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Unreadable {
    #[error("cannot read {name}: {source}; check the path and its permissions")]
    File { name: String, source: io::Error },
    #[error("cannot read {name}: it is not a text file; a configuration is TOML in UTF-8")]
    NoText { name: String },
    #[error(
        "cannot read {name}: a configuration has at most {}, with the files in conf.d; check the path",
        File::MAX_SIZE
    )]
    TooLarge { name: String },
}

impl File {
    /// The limit for all files of a configuration together.
    pub const MAX_SIZE: ByteSize = ByteSize(4 << 20);

    /// A configuration of one text. `name` is its name in messages.
    pub fn new(name: &str, text: &str) -> Self {
        Self::from_texts(vec![(name.to_owned(), text.to_owned())])
    }

    /// A configuration with the [texts](Self::texts) of another one.
    pub fn from_texts(texts: Vec<(String, String)>) -> Self {
        Self { texts, options: Vec::new(), overlay: Overlay::default() }
    }

    /// Reads the file at `path`, and then `conf.d/*.toml` beside it in the order of their names.
    ///
    /// # Errors
    /// [`Unreadable`]
    pub fn open(path: &Path) -> Result<Self, Unreadable> {
        let mut left = Self::MAX_SIZE.0;
        let mut texts = vec![read(path, &mut left)?];
        let folder = path.with_file_name("conf.d");
        let failed = |source| Unreadable::File { name: folder.display().to_string(), source };
        for path in additions(&folder).map_err(failed)? {
            texts.push(read(&path, &mut left)?);
        }
        Ok(Self::from_texts(texts))
    }

    /// Returns the name and the text of each file, without the overlay.
    pub fn texts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.texts.iter().map(|(name, text)| (name.as_str(), text.as_str()))
    }

    /// Parses the texts with the overlay, and puts the options in place of their keys.
    pub fn document(&self) -> Document<'_> {
        let Overlay { name, text, hidden } = &self.overlay;
        let mut document = Document::parse_all(self.texts().chain([(name.as_str(), text.as_str())]));
        document.hide(hidden);
        self.options.iter().for_each(|(section, key, value)| document.set(section, key, value));
        document
    }
}

/// Returns the name and the text of a file, and subtracts its length from `left`.
fn read(path: &Path, left: &mut u64) -> Result<(String, String), Unreadable> {
    let name = path.display().to_string();
    let bytes = match node_budget::small_file::read_at_most(path, *left) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::FileTooLarge => return Err(Unreadable::TooLarge { name }),
        Err(source) => return Err(Unreadable::File { name, source }),
    };
    *left -= bytes.len() as u64;
    match String::from_utf8(bytes) {
        Ok(text) => Ok((name, text)),
        Err(_) => Err(Unreadable::NoText { name }),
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
