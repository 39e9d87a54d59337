//! Files with passwords: those of clients who may use a listener, and the node's own at servers.

use std::io;
use std::path::{Path, PathBuf};

use memcached_bridge::login::credentials::{BadCredentials, Credentials};
use memcached_bridge::login::{BadLogin, Login};

/// The passwords cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    /// The file cannot be read.
    #[error("cannot read the passwords in {}: {source}; check `{key}` in {section} and who may read it", path.display())]
    Unreadable {
        /// The key that names it.
        key: &'static str,
        /// The section of the key, such as `[embedded]`.
        section: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The file holds something else.
    #[error("cannot use the passwords in {}: {source}", path.display())]
    Bad {
        /// The file.
        path: PathBuf,
        /// Where and what to do.
        source: BadCredentials,
    },
    /// The file has no login for servers.
    #[error("cannot use the login for servers in {}: {source}", path.display())]
    BadLogin {
        /// The file.
        path: PathBuf,
        /// What to do.
        source: BadLogin,
    },
}

/// Reads the node's login at the servers of a pool.
pub(crate) fn read_login(path: &Path) -> Result<Login, PasswordError> {
    let path = path.to_owned();
    match node_budget::small_file::read(&path) {
        Ok(text) => Login::parse(&text).map_err(|source| PasswordError::BadLogin { path, source }),
        Err(source) => {
            Err(PasswordError::Unreadable { key: "server_password_file", section: "[[pool]]", path, source })
        }
    }
}

/// Reads `user:password` lines from the file that `section` names.
pub(crate) fn read(path: &Path, section: &'static str) -> Result<Credentials, PasswordError> {
    let path = path.to_owned();
    match node_budget::small_file::read(&path) {
        Ok(text) => Credentials::parse(&text).map_err(|source| PasswordError::Bad { path, source }),
        Err(source) => Err(PasswordError::Unreadable { key: "password_file", section, path, source }),
    }
}
