//! A JVM that runs `clients/kafka/Clients.java`, which describes the commands.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use cluster_tests::cache;
use cluster_tests::rack::Host;
use serde::de::DeserializeOwned;

use super::Result;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/kafka/Clients.java");

/// The heap holds two responses of 8 MiB for each of fifty consumers. It has a fixed size, so that no round pays for its growth.
const JVM_OPTIONS: [&str; 5] = [
    "-Xms2g",
    "-Xmx2g",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
];

/// The Java clients of one host. The JVM ends when this is dropped, or when the benchmark dies.
#[derive(Debug)]
pub(super) struct Clients {
    jvm: Child,
    commands: ChildStdin,
    replies: BufReader<ChildStdout>,
    log: PathBuf,
}

impl Clients {
    pub(super) fn start(host: &Host, log: PathBuf) -> Result<Self> {
        let mut java = host.command("java")?;
        java.args(JVM_OPTIONS).arg("-cp").arg(cache().join("kafka/jars/*")).arg(SOURCE);
        let mut jvm =
            java.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?).spawn()?;
        let commands = jvm.stdin.take().ok_or("the JVM has no standard input")?;
        let replies = BufReader::new(jvm.stdout.take().ok_or("the JVM has no standard output")?);
        Ok(Self { jvm, commands, replies, log })
    }

    /// Runs a command to its end, and returns its reply.
    pub(super) fn call<Reply: DeserializeOwned>(&mut self, command: &str) -> Result<Reply> {
        let mut reply = String::new();
        if writeln!(self.commands, "{command}").is_err() || self.replies.read_line(&mut reply)? == 0 {
            let log = fs::read_to_string(&self.log)?;
            return Err(format!("`{command}` failed. The clients' log:\n{log}").into());
        }
        Ok(serde_json::from_str(&reply)?)
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        _ = self.jvm.kill();
        _ = self.jvm.wait();
    }
}
