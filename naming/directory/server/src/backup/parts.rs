//! Reads the parts of a backup from a file.

use std::io::{ErrorKind, Read};

use naming_directory::DirectoryId;
use naming_directory::backup::{FORMAT, Part};
use naming_directory::frame::{self, HEADER_LEN, MAX_PAYLOAD_LEN};

use super::BackupError;

/// Reads one part after the other.
pub(super) struct Parts<'a> {
    backup: &'a mut dyn Read,
    at: u64,
    /// The directory of which the backup was taken.
    pub(super) directory: DirectoryId,
}

impl<'a> Parts<'a> {
    /// Reads the header.
    pub(super) fn open(backup: &'a mut dyn Read) -> Result<Self, BackupError> {
        let mut parts = Self { backup, at: 0, directory: DirectoryId::LEGACY };
        match parts.read()? {
            Some(Part::Header(1)) => Ok(parts),
            Some(Part::Header(FORMAT)) => match parts.next()? {
                Part::Directory(directory) => Ok(Self { directory, ..parts }),
                _ => Err(parts.damaged("missing identity of the directory")),
            },
            Some(Part::Header(newer)) => Err(BackupError::NewerFormat(newer)),
            _ => Err(parts.damaged("not a backup of a directory")),
        }
    }

    /// Reads the next part.
    pub(super) fn next(&mut self) -> Result<Part, BackupError> {
        let at = self.at;
        match self.read()? {
            Some(Part::Failed(reason)) => Err(BackupError::Failed(reason)),
            Some(part) => Ok(part),
            None => Err(BackupError::Damaged { at, problem: "unknown part".to_owned() }),
        }
    }

    pub(super) fn damaged(&self, problem: impl ToString) -> BackupError {
        BackupError::Damaged { at: self.at, problem: problem.to_string() }
    }

    fn read(&mut self) -> Result<Option<Part>, BackupError> {
        let mut framed = vec![0; HEADER_LEN];
        self.backup.read_exact(&mut framed).map_err(|error| self.ends(error))?;
        let len = u32::from_le_bytes([framed[0], framed[1], framed[2], framed[3]]) as usize;
        if len > MAX_PAYLOAD_LEN {
            return Err(self.damaged("part longer than the limit"));
        }
        framed.resize(HEADER_LEN + len, 0);
        self.backup.read_exact(&mut framed[HEADER_LEN..]).map_err(|error| self.ends(error))?;
        let (frame, _) = frame::read(&framed).map_err(|problem| self.damaged(problem))?;
        let part = Part::decode(frame);
        self.at += framed.len() as u64;
        Ok(part)
    }

    fn ends(&self, error: std::io::Error) -> BackupError {
        match error.kind() {
            ErrorKind::UnexpectedEof => self.damaged("unexpected end"),
            _ => BackupError::Io(error),
        }
    }
}
