//! A real Kafka broker, its tools, and clients in several languages. `ops/setup test-all` installs them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::rack::Process;
pub use crate::rack::{command, run};
use crate::{RackError, cache, wait};

/// How long anything may take that is waited for. A JVM starts slowly on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// What differs between brokers.
#[derive(Clone, Copy, Debug)]
pub struct Settings<'a> {
    /// The network namespace; `None` for that of the thread.
    pub namespace: Option<&'a str>,
    /// IP address. Clients use port 19092, the controller 19093.
    pub address: &'a str,
    /// Further lines of `server.properties`.
    pub more: &'a str,
}

/// A broker that is a cluster by itself. Dropping it ends it.
#[derive(Debug)]
pub struct Broker {
    _process: Process,
    /// Host and port for clients.
    pub address: String,
}

impl Broker {
    /// Starts a broker with its data in `folder`, and waits until it answers.
    ///
    /// # Errors
    /// If it does not.
    pub fn start(folder: &Path, settings: Settings<'_>) -> Result<Self, RackError> {
        let Settings { namespace, address, more } = settings;
        let data = folder.join("kafka");
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@{address}:19093\n\
             listeners=PLAINTEXT://{address}:19092,CONTROLLER://{address}:19093\n\
             controller.listener.names=CONTROLLER\nlog.dirs={}\noffsets.topic.replication.factor=1\n\
             offsets.topic.num.partitions=2\ntransaction.state.log.replication.factor=1\n\
             transaction.state.log.num.partitions=2\ntransaction.state.log.min.isr=1\n\
             group.initial.rebalance.delay.ms=0\n{more}\n",
            data.display()
        );
        let file = folder.join("server.properties");
        std::fs::write(&file, text).map_err(RackError::io("configure Kafka"))?;
        let file = file.to_string_lossy();
        // A broker that is started again has its data.
        let format = ["format", "--ignore-formatted", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", &file];
        // Killed JVMs leave files there.
        let temporary = format!("-Djava.io.tmpdir={}", folder.display());
        let start = |name: &str, class: &str, arguments: &[&str]| {
            let mut command = java(namespace, class, arguments)?;
            Process::start(name, folder, command.env("JAVA_TOOL_OPTIONS", &temporary))
        };
        start("format", "kafka.tools.StorageTool", &format)?.wait_end(PATIENCE)?;
        let process = start("broker", "kafka.Kafka", &[&file])?;
        let broker = Self { _process: process, address: format!("{address}:19092") };
        wait::until_true("the broker", PATIENCE, || {
            kcat(namespace, &["-L", "-b", &broker.address], "").is_ok_and(|said| !said.is_empty())
        })?;
        Ok(broker)
    }
}

/// Returns a command that runs a class of Kafka.
///
/// # Errors
/// [`RackError::Missing`] if there is no Java.
pub fn java(namespace: Option<&str>, class: &str, arguments: &[&str]) -> Result<Command, RackError> {
    let mut command = command(namespace, "java")?;
    command.args(["-Xmx320m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"]);
    command.arg(cache().join("kafka/jars/*")).arg(class).args(arguments);
    Ok(command)
}

/// Runs a client in Python, Go or JavaScript: one of the files in `cluster-tests/clients/kafka/programs`. Returns what it prints.
///
/// # Errors
/// [`RackError::Command`] if it fails.
pub fn client(file: &str, arguments: &[&str], input: &str) -> Result<String, RackError> {
    run(client_in(None, file)?.args(arguments), input)
}

/// Returns a command that runs such a client, in a network namespace if one is given.
///
/// # Errors
/// [`RackError::Missing`] if its language is not installed.
pub fn client_in(namespace: Option<&str>, file: &str) -> Result<Command, RackError> {
    let clients = cache().join("kafka-clients");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/kafka/programs").join(file);
    let mut command = match source.extension().and_then(|extension| extension.to_str()) {
        Some("py") => command(namespace, "python3")?,
        Some("js") => command(namespace, "node")?,
        _ => Command::new(clients.join("consume")),
    };
    if !file.ends_with(".go") {
        command.arg(source);
    }
    command.env("PYTHONPATH", clients.join("python")).env("NODE_PATH", clients.join("node_modules"));
    Ok(command)
}

/// Runs kcat and returns what it prints.
///
/// # Errors
/// [`RackError::Command`] if it fails.
pub fn kcat(namespace: Option<&str>, arguments: &[&str], input: &str) -> Result<String, RackError> {
    run(command(namespace, "kcat")?.arg("-q").args(arguments), input)
}
