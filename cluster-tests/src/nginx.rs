//! nginx, as an origin and to compare with.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::RackError;
use crate::rack::{Process, find_program};

const DEADLINE: Duration = Duration::from_secs(20);

/// A running nginx. Dropping it ends it.
#[derive(Debug)]
pub struct Nginx {
    process: Process,
    log: PathBuf,
}

impl Nginx {
    /// Starts nginx on `listen` with its files in `directory`. `server` goes into the `server` section, `http` in front of it.
    ///
    /// # Errors
    /// If nginx is not installed or does not start.
    pub fn start(directory: &Path, listen: SocketAddr, http: &str, server: &str) -> Result<Self, RackError> {
        let place = directory.join("nginx");
        fs::create_dir_all(&place).map_err(RackError::io(format!("create {}", place.display())))?;
        let (log, file, shown) = (place.join("access.log"), place.join("nginx.conf"), place.display());
        let config = format!(
            "daemon off; user root; worker_processes auto; pid {shown}/pid; error_log {shown}/error.log;\n\
             events {{ worker_connections 4096; }}\n\
             http {{\n include /etc/nginx/mime.types;\n sendfile on;\n proxy_temp_path {shown}/proxy;\n \
             client_body_temp_path {shown}/body;\n log_format short '$request_method $uri $status $http_range';\n \
             access_log {shown}/access.log short;\n {http}\n server {{\n  listen {listen} backlog=4096;\n  {server}\n }}\n}}\n"
        );
        fs::write(&file, config).map_err(RackError::io(format!("write {}", file.display())))?;
        let mut command = Command::new(find_program("nginx")?);
        command.arg("-c").arg(&file).arg("-e").arg(place.join("error.log"));
        let mut process = Process::start("nginx", &place, &mut command)?;
        process.wait_ready("a connection", DEADLINE, |_| std::net::TcpStream::connect(listen).is_ok())?;
        Ok(Self { process, log })
    }

    /// The process ids of its workers.
    pub fn workers(&self) -> Vec<u32> {
        self.process.children()
    }

    /// Returns the requests that were answered, a line for each: `GET /file 206 bytes=0-9`.
    pub fn answered(&self) -> Vec<String> {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // Killed, it would leave its workers behind.
        self.process.signal(Signal::SIGTERM);
        let _ = self.process.wait_end(DEADLINE);
    }
}
