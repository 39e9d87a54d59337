//! Reads a whole file that the operator names, such as a certificate. A wrong path, such as a disk image, takes little memory and time.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

/// Maximum size of a certificate, a key, a token or a password file. A bundle of all public CAs has about 250 KiB.
const MAX_BYTES: u64 = 4 << 20;

/// Reads a file of at most 4 MiB.
///
/// # Errors
/// As for [`read_at_most`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_at_most(path, MAX_BYTES)
}

/// Like [`read`], but for text.
///
/// # Errors
/// Also [`ErrorKind::InvalidData`] if the file is not UTF-8.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

/// Reads a file of at most `max_bytes`.
///
/// # Errors
/// If the file cannot be read, and [`ErrorKind::FileTooLarge`] if it is longer. The message names the limit in whole MiB.
pub fn read_at_most(path: impl AsRef<Path>, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // A pipe or a device has no length to look at first.
    File::open(path)?.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        let message = format!("the file is larger than the limit of {} MiB", max_bytes >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_whole_or_refused() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        let content = std::fs::read(path).unwrap();
        let len = content.len() as u64;
        assert_eq!(read_at_most(path, len).unwrap(), content);
        assert_eq!(read_at_most(path, len - 1).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read("/dev/zero").unwrap_err().to_string(), "the file is larger than the limit of 4 MiB");
    }
}
