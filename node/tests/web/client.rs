//! Clients: single requests, and a shell for real programs.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use cluster_tests::cache;
use ureq::http::{HeaderMap, Request, Response};

use crate::support::{DEADLINE, SMARTSWITCH, fresh_directory};

pub(crate) type Headers<'a> = &'a [(&'a str, &'a str)];

/// A reply as the client received it.
pub(crate) struct Received {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
    /// False if the connection ended before the body.
    pub(crate) is_whole: bool,
}

impl Received {
    pub(crate) fn read(response: Response<ureq::Body>) -> Self {
        let (head, stream) = response.into_parts();
        let mut body = Vec::new();
        let outcome = stream.into_reader().read_to_end(&mut body).map_err(ureq::Error::from);
        assert!(!matches!(outcome, Err(ureq::Error::Timeout(_))), "the body hangs at byte {}", body.len());
        Self { status: head.status.as_u16(), headers: head.headers, body, is_whole: outcome.is_ok() }
    }

    /// The value of a header; empty if it is missing.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    #[track_caller]
    pub(crate) fn assert(&self, status: u16, body: &[u8]) {
        let start = self.body[..self.body.len().min(200)].escape_ascii();
        assert_eq!((self.status, self.body.len(), self.is_whole), (status, body.len(), true), "{start}");
        assert!(self.body == body, "other bytes: {start}");
    }
}

/// Sends a request and waits for the head of its reply. Follows no redirects.
pub(crate) fn begin(
    method: &str,
    url: &str,
    headers: Headers,
    body: &[u8],
) -> Result<Response<ureq::Body>, ureq::Error> {
    let config = ureq::Agent::config_builder().http_status_as_error(false).max_redirects(0).proxy(None);
    let agent: ureq::Agent = config.user_agent("").timeout_global(Some(3 * DEADLINE)).build().into();
    let request = Request::builder().method(method).uri(url);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    if body.is_empty() { agent.run(request.body(())?) } else { agent.run(request.body(body)?) }
}

#[track_caller]
pub(crate) fn send(method: &str, url: &str, headers: Headers, body: &[u8]) -> Received {
    Received::read(begin(method, url, headers, body).unwrap())
}

#[track_caller]
pub(crate) fn get(url: &str, headers: Headers) -> Received {
    send("GET", url, headers, b"")
}

/// A user's shell in an empty home folder. `$PROGRAMS` is the folder `cluster-tests/clients/web`.
pub(crate) struct Shell {
    pub(crate) home: PathBuf,
}

impl Shell {
    pub(crate) fn new() -> Self {
        Self { home: fresh_directory() }
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.home.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let output = self.output(script);
        let [text, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(output.status.success(), "{script}\n{text}{errors}");
        text.trim().to_owned()
    }

    /// Runs a script that must fail with `message`.
    #[track_caller]
    pub(crate) fn assert_fails(&self, script: &str, message: &str) {
        let output = self.output(script);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(message), "{script}\n{errors}");
    }

    /// The command for a script. Its process is killed when the test ends.
    pub(crate) fn command(&self, script: &str) -> Command {
        let arguments = ["-ec", script].map(str::to_owned);
        let mut command = cluster_tests::loopback::tied(Path::new("bash"), &arguments).unwrap();
        // The developer's settings and logins must not reach the clients.
        let prefixes = ["AWS_", "GIT_", "HF_HOME", "HF_TOKEN", "PIP_", "XDG_"];
        for (name, _) in env::vars_os() {
            if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        command.current_dir(&self.home).env("HOME", &self.home).env("PYTHONPATH", cache().join("web/python"));
        // The environment may set these to decades. `epoll` refuses such a timeout, and `huggingface_hub` then fails.
        command.envs([("HF_HUB_ETAG_TIMEOUT", "300"), ("HF_HUB_DOWNLOAD_TIMEOUT", "300")]);
        command.env("PROGRAMS", concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster-tests/clients/web"));
        command
    }

    fn output(&self, script: &str) -> Output {
        self.command(script).output().unwrap()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.home);
    }
}

/// Runs a test program of `cluster-tests` with the node's binary as its first argument. It must succeed.
#[track_caller]
pub(crate) fn run_python(module: &str, options: &[&str]) {
    let arguments: Vec<String> =
        ["-B", "-m", module, SMARTSWITCH].iter().chain(options).map(ToString::to_string).collect();
    let mut python = cluster_tests::loopback::tied(Path::new("python3"), &arguments).unwrap();
    python.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    assert!(python.status().unwrap().success());
}

/// The digest of a body, in hexadecimal digits.
pub(crate) fn sha256(body: &[u8]) -> &'static str {
    let shell = Shell::new();
    shell.write("body", body);
    &shell.run("sha256sum body").leak()[..64]
}
