//! Hadoop: servers, clients and jobs, each a JVM with a configuration of its own.
//!
//! `ops/setup test-all` fetches the jars.
#![allow(clippy::unwrap_used, missing_docs, reason = "parts of tests: an error fails the test")]

mod racks;
mod site;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub use racks::HadoopRacks;
pub use site::{BRIDGE, SERVERS, STANDBY, Site, with};

use crate::rack::{Process, command, find_program, run};
use crate::{cache, wait};

/// How long anything may take that is waited for. A JVM starts slowly on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(120);

pub const NAMENODE: &str = "org.apache.hadoop.hdfs.server.namenode.NameNode";
pub const DATANODE: &str = "org.apache.hadoop.hdfs.server.datanode.DataNode";

/// The main class of the jobs that come with Hadoop. Its first argument is the name of a job.
pub const EXAMPLES: &str = "org.apache.hadoop.examples.ExampleDriver";

/// Settings for servers on `address`: a NameNode and a DataNode with the usual ports. The cluster has block tokens.
pub fn server_settings(address: Ipv4Addr) -> Vec<(String, String)> {
    let at = |port: u16| format!("{address}:{port}");
    let settings = [
        ("dfs.datanode.hostname", address.to_string()),
        ("dfs.datanode.address", at(9866)),
        ("dfs.datanode.ipc.address", at(9867)),
        ("dfs.datanode.http.address", at(9864)),
        ("dfs.block.access.token.enable", "true".to_owned()),
        // No DNS server knows the addresses.
        ("dfs.namenode.datanode.registration.ip-hostname-check", "false".to_owned()),
        ("dfs.namenode.safemode.extension", "0".to_owned()),
        ("dfs.namenode.fs-limits.min-block-size", "0".to_owned()),
    ];
    settings.map(|(name, value)| (name.to_owned(), value)).to_vec()
}

/// Settings for clients that try these addresses for the NameNode, in this order. Their file system is `hdfs://cluster`.
pub fn client_settings(namenodes: &[SocketAddr]) -> Vec<(String, String)> {
    let names: Vec<String> = (0..namenodes.len()).map(|index| format!("n{index}")).collect();
    let provider = "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider";
    let mut settings = vec![
        ("dfs.nameservices".to_owned(), "cluster".to_owned()),
        ("dfs.ha.namenodes.cluster".to_owned(), names.join(",")),
        ("dfs.client.failover.proxy.provider.cluster".to_owned(), provider.to_owned()),
        // By default, clients begin with a random one.
        ("dfs.client.failover.random.order".to_owned(), "false".to_owned()),
        ("dfs.replication".to_owned(), "1".to_owned()),
        // Small blocks, so that a small file has several.
        ("dfs.blocksize".to_owned(), "2097152".to_owned()),
    ];
    let address = |(name, address): (&String, &SocketAddr)| {
        (format!("dfs.namenode.rpc-address.cluster.{name}"), address.to_string())
    };
    settings.extend(names.iter().zip(namenodes).map(address));
    settings
}

/// Settings for stock clients that take the node for an observer, and probe for it often.
pub fn returning_settings(namenodes: &[SocketAddr]) -> Vec<(String, String)> {
    let provider = "org.apache.hadoop.hdfs.server.namenode.ha.ObserverReadProxyProvider";
    let settings = [
        ("dfs.client.failover.proxy.provider.cluster", provider),
        ("dfs.client.failover.observer.probe.retry.period", "500"),
        ("dfs.client.refresh.read-block-locations.ms", "1000"),
    ];
    with(client_settings(namenodes), &settings)
}

/// Like [`returning_settings`] for one NameNode and then the node, but with the provider of [`Hadoop::build_jar`].
pub fn jar_settings(addresses: &[SocketAddr; 2]) -> Vec<(String, String)> {
    let provider = ("dfs.client.failover.proxy.provider.cluster", "smartswitch.hdfs.RackProxyProvider");
    with(returning_settings(addresses), &[provider, ("smartswitch.node.ids", "n1")])
}

/// JVMs with their configurations, in a folder. They end with this.
pub struct Hadoop {
    /// Flags for JVMs. They begin small and quick to start, because no JVM lives long.
    pub flags: Vec<String>,
    /// The release: a folder of `cluster-tests` with its `pom.xml`.
    pub release: &'static str,
    /// Further variables of their environment.
    pub environment: Vec<(&'static str, String)>,
    folder: PathBuf,
    processes: BTreeMap<String, Process>,
}

impl Hadoop {
    /// Prepares `folder`, which has to outlive this.
    pub fn new(folder: &Path) -> Self {
        // No jar has these folders, and no server starts without them.
        for page in ["hdfs", "datanode", "secondary", "journal"] {
            std::fs::create_dir_all(folder.join("web/webapps").join(page)).unwrap();
        }
        let flags = ["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"].map(str::to_owned).to_vec();
        Self {
            flags,
            release: "hadoop",
            environment: Vec::new(),
            folder: folder.to_owned(),
            processes: BTreeMap::new(),
        }
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Writes a configuration. `${server}` in a value becomes the name of the process that reads it.
    pub fn configure(&self, name: &str, file_system: &str, settings: &[(String, String)]) {
        let folder = self.folder.join(name);
        std::fs::create_dir_all(&folder).unwrap();
        let file = |name: &str, settings: &[(String, String)]| {
            let property = |(name, value): &(String, String)| {
                format!("<property><name>{name}</name><value>{value}</value></property>\n")
            };
            let properties: String = settings.iter().map(property).collect();
            let text = format!("<configuration>\n{properties}</configuration>\n");
            std::fs::write(folder.join(name), text).unwrap();
        };
        let data = |part: &str| format!("{}/data/${{server}}/{part}", self.folder.display());
        let places =
            ["dfs.namenode.name.dir", "dfs.datanode.data.dir", "dfs.journalnode.edits.dir", "hadoop.tmp.dir"];
        let places = places.map(|place| (place.to_owned(), data(place)));
        let file_system = ("fs.defaultFS".to_owned(), format!("hdfs://{file_system}"));
        let settings = [&[file_system], &places[..], settings].concat();
        // Each file overrides defaults that the files before it do not.
        let files = ["core-site.xml", "hdfs-site.xml", "mapred-site.xml", "yarn-site.xml"];
        files.iter().for_each(|name| file(name, &settings));
        let log = "log4j.rootLogger=INFO,c\nlog4j.appender.c=org.apache.log4j.ConsoleAppender\n\
            log4j.appender.c.target=System.err\nlog4j.appender.c.layout=org.apache.log4j.PatternLayout\n\
            log4j.appender.c.layout.ConversionPattern=%d %p %c{1}: %m%n\n";
        std::fs::write(folder.join("log4j.properties"), log).unwrap();
    }

    /// Starts a JVM with a configuration. `arguments` begin with its main class. `namespace`: its network namespace, if it is not
    /// the caller's.
    pub fn start(&mut self, name: &str, configuration: &str, namespace: Option<&str>, arguments: &[&str]) {
        let mut command = self.java(name, configuration, namespace, arguments);
        // A server that was there before has to be gone.
        drop(self.processes.remove(name));
        let process = Process::start(name, &self.folder, &mut command).unwrap();
        self.processes.insert(name.to_owned(), process);
    }

    /// Reads a file with `hdfs-native`, a client in Rust, from Python.
    pub fn read_native(&self, configuration: &str, path: &str) -> Vec<u8> {
        let program = "import sys, hdfs_native\n\
            sys.stdout.buffer.write(hdfs_native.Client('hdfs://cluster').read(sys.argv[1]).read())";
        self.python(configuration, &["-c", program, path])
    }

    /// Runs Python with the clients in `clients/hadoop/requirements.in`, and returns what it prints.
    pub fn python(&self, configuration: &str, arguments: &[&str]) -> Vec<u8> {
        let mut command = Command::new(find_program("python3").unwrap());
        command.args(arguments).env("no_proxy", "*").env("PYTHONPATH", cache().join("hadoop/python"));
        let output = command.env("HADOOP_CONF_DIR", self.folder.join(configuration)).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    /// Compiles a program of `cluster-tests`, so that JVMs find its class.
    pub fn compile(&self, source: &str) {
        let (source, jars) = (Path::new(env!("CARGO_MANIFEST_DIR")).join(source), self.jars());
        let mut command = Command::new(find_program("javac").unwrap());
        command.arg("-cp").arg(jars.join("*")).arg("-d").arg(self.folder.join("web")).arg(source);
        run(&mut command, "").unwrap();
    }

    /// Builds the jar for clients, so that JVMs find its proxy provider.
    pub fn build_jar(&self) {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../ops/hdfs-jar");
        run(Command::new(script).arg(self.folder.join("web/smartswitch-hdfs.jar")), "").unwrap();
    }

    /// Runs a JVM to its end, with an answer to its questions, and returns what it prints.
    pub fn run(&self, name: &str, configuration: &str, arguments: &[&str]) -> String {
        self.run_in(None, name, configuration, arguments)
    }

    /// The same in a network namespace.
    pub fn run_in(
        &self,
        namespace: Option<&str>,
        name: &str,
        configuration: &str,
        arguments: &[&str],
    ) -> String {
        let printed = run(&mut self.java(name, configuration, namespace, arguments), "y\n");
        printed.unwrap_or_else(|error| panic!("{error}"))
    }

    pub fn process(&mut self, name: &str) -> &mut Process {
        self.processes.get_mut(name).unwrap()
    }

    /// Kills a server.
    pub fn kill(&mut self, name: &str) {
        self.processes.remove(name).unwrap().kill();
    }

    /// Waits until a NameNode knows the blocks of a DataNode.
    pub fn wait_data_node(&mut self, namenode: &str) {
        let has_report = |process: &Process| process.log_tail().contains("processReport");
        self.process(namenode).wait_ready("a DataNode", PATIENCE, has_report).unwrap();
    }

    /// Starts a client that runs one command after the other.
    pub fn shell(
        &mut self,
        name: &str,
        configuration: &str,
        namespace: Option<&str>,
        at: SocketAddr,
    ) -> Shell {
        self.client("clients/hadoop/Shell.java", name, configuration, namespace, at)
    }

    /// Like [`Self::shell`], with another program of `cluster-tests` that takes commands in the same way.
    pub fn client(
        &mut self,
        source: &str,
        name: &str,
        configuration: &str,
        namespace: Option<&str>,
        at: SocketAddr,
    ) -> Shell {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(source);
        let (address, port) = (at.ip().to_string(), at.port().to_string());
        self.start(name, configuration, namespace, &[source.to_str().unwrap(), &address, &port]);
        let stream = wait::until("the shell", PATIENCE, || TcpStream::connect(at).ok()).unwrap();
        Shell { stream: BufReader::new(stream), copy: self.folder.join(format!("{name}.copy")) }
    }

    fn jars(&self) -> PathBuf {
        let jars = cache().join(self.release).join("jars");
        assert!(jars.is_dir(), "{} is not there: run `ops/setup test-all`", jars.display());
        jars
    }

    fn java(&self, name: &str, configuration: &str, namespace: Option<&str>, arguments: &[&str]) -> Command {
        let jars = self.jars();
        let [configuration, web] =
            [configuration, "web"].map(|part| self.folder.join(part).display().to_string());
        // Hadoop 3.3 calls `Subject.getSubject`, which fails on Java 25. `ops/setup test` links Debian's Java 17 here.
        let java_17 = cache().join("java-17/bin/java");
        let java = if self.release == "hadoop-3.3" { java_17.to_str().unwrap() } else { "java" };
        let mut command = command(namespace, java).unwrap();
        command.envs(self.environment.iter().cloned());
        // Killed JVMs leave files there.
        command.arg(format!("-Djava.io.tmpdir={}", self.folder.display()));
        command.args(&self.flags).arg(format!("-Dserver={name}")).arg("-cp");
        command.arg(format!("{configuration}:{web}:{web}/*:{}/*", jars.display())).args(arguments);
        command
    }
}

/// A client of HDFS.
pub struct Shell {
    stream: BufReader<TcpStream>,
    copy: PathBuf,
}

impl Shell {
    /// Makes each later command panic if it takes longer than `timeout`.
    pub fn set_timeout(&self, timeout: Duration) {
        self.stream.get_ref().set_read_timeout(Some(timeout)).unwrap();
    }

    /// Runs a command of `hdfs dfs`, such as `-ls /`, or of `clients/hadoop/Shell.java`, and returns its output.
    pub fn run(&mut self, command: &str) -> String {
        let (code, output) = self.attempt(command);
        assert_eq!(code, 0, "{command}: {output}");
        output
    }

    /// Runs a command that may fail. Returns its exit code and its output.
    pub fn attempt(&mut self, command: &str) -> (i32, String) {
        self.stream.get_mut().write_all(format!("{command}\n").as_bytes()).unwrap();
        let mut head = String::new();
        self.stream.read_line(&mut head).unwrap();
        let (code, len) =
            head.trim().split_once(' ').unwrap_or_else(|| panic!("the client has ended: {command}"));
        let mut output = vec![0; len.parse().unwrap()];
        self.stream.read_exact(&mut output).unwrap();
        (code.parse().unwrap(), String::from_utf8_lossy(&output).into_owned())
    }

    /// Reads a file of HDFS.
    pub fn read(&mut self, path: &str) -> Vec<u8> {
        self.run(&format!("-get -f {path} {}", self.copy.display()));
        std::fs::read(&self.copy).unwrap()
    }

    /// Writes `content` with `command`, such as `-put -f` or `-appendToFile`. Returns the local copy.
    pub fn write(&mut self, command: &str, content: &[u8], path: &str) -> PathBuf {
        let original = self.copy.with_extension("original");
        std::fs::write(&original, content).unwrap();
        self.run(&format!("{command} {} {path}", original.display()));
        original
    }
}
