//! Unix sockets: listeners with a file, and connections.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, fchmod};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::TcpStream;

use super::{BACKLOG, handover};

/// The file of a listener. It is removed with this, unless somebody else has replaced it.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    /// The file itself. As long as it is open, no other file gets its inode.
    file: File,
}

impl SocketFile {
    /// Listens at `path`, whose file gets the permissions `mode`. Replaces the file of a listener that has ended.
    ///
    /// # Errors
    /// If somebody listens there, if the file is no socket, or if the folder cannot be written.
    pub fn listen(path: &Path, mode: u32) -> io::Result<(UnixListener, Self)> {
        let socket = handover::take_unix(path).filter(|_| path.exists()).map_or_else(|| bind(path), Ok)?;
        let file = OpenOptions::new().read(true).custom_flags(OFlag::O_PATH.bits()).open(path)?;
        let file = Self { path: path.to_owned(), file };
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        file.allow(mode)?;
        handover::register(&socket, false);
        Ok((OwnedFd::from(socket).into(), file))
    }

    /// Sets the permissions of the file: who may write to it may connect.
    ///
    /// # Errors
    /// If the file is gone.
    pub fn allow(&self, mode: u32) -> io::Result<()> {
        fs::set_permissions(&self.path, Permissions::from_mode(mode))
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the file, unless somebody else has replaced it or another process of the node serves it.
    pub fn remove(&self) {
        let inode = |file: Metadata| (file.dev(), file.ino());
        if let (Ok(own), Ok(there)) = (self.file.metadata(), fs::symlink_metadata(&self.path))
            && inode(own) == inode(there)
            && !handover::is_shared()
        {
            _ = fs::remove_file(&self.path);
        }
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        self.remove();
    }
}

fn bind(path: &Path) -> io::Result<Socket> {
    make_room(path)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // The file begins with the permissions of the socket: nobody connects before they are right.
    fchmod(&socket, Mode::empty())?;
    socket.bind(&SockAddr::unix(path)?)?;
    Ok(socket)
}

/// Removes the file of a listener that has ended.
fn make_room(path: &Path) -> io::Result<()> {
    let file = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    if !file.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "there is a file that is not a socket"));
    }
    match UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
        Ok(_) => Err(io::ErrorKind::AddrInUse.into()),
    }
}

/// Connects to the listener at `path`.
///
/// # Errors
/// If nobody listens there, or the file's permissions forbid it.
pub async fn connect(path: &Path) -> io::Result<TcpStream> {
    as_tcp(tokio::net::UnixStream::connect(path).await?)
}

/// Returns a connection over a Unix socket as a `TcpStream`. Both send and receive by the same system calls, so what serves clients over
/// TCP serves these, too. What only TCP has fails, such as `set_nodelay` and `peer_addr`.
pub(super) fn as_tcp(stream: tokio::net::UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("smartswitch-{name}-{}.sock", std::process::id()));
        _ = fs::remove_file(&path);
        path
    }

    #[test]
    fn only_a_file_that_nobody_serves_is_replaced() {
        let path = path("replaced");
        drop(UnixListener::bind(&path).unwrap());
        let (listener, file) = SocketFile::listen(&path, 0o620).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o620);
        assert_eq!(SocketFile::listen(&path, 0o600).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(listener);
        let (_listener, newer) = SocketFile::listen(&path, 0o600).unwrap();
        drop(file);
        assert!(path.exists(), "it is another one's file now");
        drop(newer);
        assert!(!path.exists());
        fs::write(&path, "text").unwrap();
        assert_eq!(SocketFile::listen(&path, 0o600).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        fs::remove_file(&path).unwrap();
    }

    #[tokio::test]
    async fn a_connection_carries_bytes_both_ways() {
        let path = path("bytes");
        let (listener, _file) = SocketFile::listen(&path, 0o600).unwrap();
        let listener = tokio::net::UnixListener::from_std(listener).unwrap();
        let (one, other) = tokio::join!(connect(&path), listener.accept());
        let (one, other) = (one.unwrap(), as_tcp(other.unwrap().0).unwrap());
        for (from, to) in [(&one, &other), (&other, &one)] {
            from.writable().await.unwrap();
            assert_eq!(from.try_write(b"hello").unwrap(), 5);
            let mut bytes = [0; 9];
            to.readable().await.unwrap();
            assert_eq!(to.try_read(&mut bytes).unwrap(), 5);
        }
    }
}
