//! Programs of others that tests run in the foreground.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use cluster_tests::loopback::free_address;

use super::wait;

/// A program that ends with its test.
pub struct Daemon(Child);

impl Daemon {
    /// Starts `program`, which the Debian package `package` has, with `options`, which are parted by spaces.
    pub fn start(program: &str, package: &str, options: &str) -> Self {
        Self::start_with(Command::new(program), package, options)
    }

    /// The same with a prepared command.
    pub fn start_with(mut command: Command, package: &str, options: &str) -> Self {
        command.args(options.split_whitespace()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn();
        Self(process.unwrap_or_else(|error| panic!("{command:?}: {error}; apt-get install {package}")))
    }

    /// A memcached at a free port, with further `options`. It keeps the rights of the test, so that it can read the test's files.
    pub fn memcached(options: &str) -> (Self, SocketAddr) {
        let address = SocketAddr::from(free_address().unwrap());
        let all = format!("-u root -t 1 -U 0 -l 127.0.0.1 -p {} {options}", address.port());
        let memcached = Self::start("memcached", "memcached", &all);
        wait("memcached", || TcpStream::connect(address).ok());
        (memcached, address)
    }

    /// A memcached at the Unix socket `path`.
    pub fn memcached_at(path: &Path) -> Self {
        let options = format!("-u root -t 1 -a 0777 -s {}", path.display());
        let memcached = Self::start("memcached", "memcached", &options);
        wait("memcached", || UnixStream::connect(path).ok());
        memcached
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
