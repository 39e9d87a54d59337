//! Two hosts with one link, the uplink. One has the broker and the producer. The other has the consumers, and their node if they use one.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use cluster_tests::kafka::{Broker, Settings};
use cluster_tests::linked::{DelayedCable, Linked};
use cluster_tests::rack::{LINK, Process, smartswitch_binary};
use cluster_tests::{open_files, wait};
use serde::Deserialize;

use super::Result;
use super::clients::Clients;

/// The default address of a node's Kafka listener.
const NODE_ADDRESS: &str = "127.0.0.1:9092";
/// The broker keeps a log and two indexes open for each partition.
const OPEN_FILES: u64 = 10_000;
/// The kernel sizes the broker's socket buffers. The other settings make 2,000 partitions fit its small heap and its disk.
const BROKER_SETTINGS: &str = "socket.send.buffer.bytes=-1\nsocket.receive.buffer.bytes=-1\n\
    log.cleaner.dedupe.buffer.size=20000000\nlog.index.size.max.bytes=65536\nauto.create.topics.enable=false";
/// The minimum, default and maximum size of a TCP buffer. The default maximum would not fill the delayed link.
const TCP_BUFFER_BYTES: &str = "4096 131072 33554432";

/// The server that consumers connect to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access {
    Direct,
    Node,
}

/// A topic, and the records that it has when it is created.
#[derive(Clone, Copy, Debug)]
pub(super) struct Topic {
    pub(super) name: &'static str,
    pub(super) partitions: u64,
    pub(super) records: u64,
    pub(super) record_bytes: u64,
}

/// The records that the consumers of a topic have received since the previous [`Site::receive`].
#[derive(Debug, Deserialize)]
pub(super) struct Received {
    /// The length of all values.
    pub(super) bytes: f64,
    /// The time from the start of the consumers to the last record.
    pub(super) seconds: f64,
    /// The median time from the producer to a consumer.
    pub(super) median_latency_ms: f64,
}

/// Bytes in both directions, on the host of the consumers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) uplink_bytes: f64,
    /// Bytes between the consumers and their node.
    pub(super) loopback_bytes: f64,
}

/// The hosts and their programs. The fields are dropped in this order, so the programs end before their hosts.
#[derive(Debug)]
pub(super) struct Site {
    consumers: Clients,
    producer: Clients,
    node: Option<Process>,
    broker: Broker,
    /// The number of records in each topic that exists.
    written: HashMap<&'static str, u64>,
    /// The number of calls of [`Self::begin_run`].
    runs: usize,
    _cable: Option<DelayedCable>,
    hosts: Linked,
}

impl Site {
    /// Builds the hosts and starts the broker. With a `round_trip`, the uplink has that delay and 1 Gbit/s.
    pub(super) fn build(round_trip: Option<Duration>) -> Result<Self> {
        open_files::allow(OPEN_FILES)?;
        let (hosts, cable) = match round_trip {
            Some(round_trip) => Linked::with_delay(round_trip).map(|(hosts, cable)| (hosts, Some(cable)))?,
            None => (Linked::build(None)?, None),
        };
        for host in [&hosts.clients, &hosts.nodes] {
            for setting in ["tcp_rmem", "tcp_wmem"] {
                host.run(|| fs::write(format!("/proc/sys/net/ipv4/{setting}"), TCP_BUFFER_BYTES))?;
            }
            if cable.is_none() {
                // Segmentation in software would take CPU time from the programs that are measured.
                host.exec("ethtool", &["-K", LINK, "tso", "on"])?;
            }
        }
        if cable.is_some() {
            // A NIC spreads a response over time. Without that, a large one would overflow the cable's queue.
            let shaper = ["root", "tbf", "rate", "1gbit", "burst", "1mb", "limit", "64mb"];
            hosts.nodes.exec("tc", &[&["qdisc", "add", "dev", LINK], &shaper[..]].concat())?;
        }
        let consumers = Clients::start(&hosts.clients, hosts.path("consumers.log"))?;
        let producer = Clients::start(&hosts.nodes, hosts.path("producer.log"))?;
        let settings = Settings {
            namespace: Some(&hosts.nodes.namespace),
            address: &hosts.nodes.address.to_string(),
            more: BROKER_SETTINGS,
        };
        let broker = Broker::start(&hosts.path(""), settings)?;
        Ok(Self {
            consumers,
            producer,
            node: None,
            broker,
            written: HashMap::new(),
            runs: 0,
            _cable: cable,
            hosts,
        })
    }

    /// Ends the node of the previous run, and creates the missing `topics`. For [`Access::Node`], starts a new node, whose cache is empty.
    pub(super) fn begin_run(&mut self, access: Access, topics: &[Topic]) -> Result<()> {
        self.node = None;
        self.runs += 1;
        for topic in topics {
            if !self.written.contains_key(topic.name) {
                self.call_producer(&format!("create topic={} partitions={}", topic.name, topic.partitions))?;
                self.write(topic, topic.records, "batch.size=65536 linger.ms=50")?;
            }
        }
        if let Access::Node = access {
            self.node = Some(self.start_node()?);
        }
        Ok(())
    }

    fn start_node(&self) -> Result<Process> {
        let file = self.hosts.path("node.toml");
        fs::write(&file, format!("[kafka]\nbrokers = [\"{}\"]\n", self.broker.address))?;
        let mut command = self.hosts.clients.command(&smartswitch_binary()?.to_string_lossy())?;
        command.args(["run", "--config"]).arg(file).env("STATE_DIRECTORY", self.hosts.path("node"));
        let mut node = Process::start("node", &self.hosts.path(""), &mut command)?;
        node.wait_line("ready:", wait::DEADLINE)?;
        Ok(node)
    }

    /// Sets the broker's default quota, which each client id has for itself.
    pub(super) fn set_quota(&mut self, bytes_per_s: u64) -> Result<()> {
        self.call_producer(&format!("quota bytes_per_s={bytes_per_s}"))
    }

    /// Writes `count` records one by one at a steady rate, and returns when the broker has them.
    pub(super) fn write_steadily(&mut self, topic: &Topic, count: u64, records_per_s: u64) -> Result<()> {
        self.write(topic, count, &format!("records_per_s={records_per_s} linger.ms=0"))
    }

    fn write(&mut self, topic: &Topic, count: u64, options: &str) -> Result<()> {
        let Topic { name, record_bytes, .. } = *topic;
        let first = self.end_of(topic);
        self.call_producer(&format!(
            "write topic={name} first={first} count={count} bytes={record_bytes} {options}"
        ))?;
        self.written.insert(name, first + count);
        Ok(())
    }

    fn call_producer(&mut self, command: &str) -> Result<()> {
        self.producer.call(&format!("{command} bootstrap.servers={}", self.broker.address))
    }

    fn end_of(&self, topic: &Topic) -> u64 {
        self.written.get(topic.name).copied().unwrap_or(0)
    }

    /// Starts consumers at the beginning of a topic. The `options` are those of `read` in `Clients.java`.
    pub(super) fn replay(&mut self, topic: &Topic, options: &str) -> Result<()> {
        self.read(topic, 0, options)
    }

    /// Like [`Self::replay`], but starts at the end of the topic.
    pub(super) fn follow(&mut self, topic: &Topic, options: &str) -> Result<()> {
        self.read(topic, self.end_of(topic), options)
    }

    fn read(&mut self, topic: &Topic, first: u64, options: &str) -> Result<()> {
        let Topic { name, partitions, .. } = *topic;
        let server = if self.node.is_some() { NODE_ADDRESS } else { &self.broker.address };
        // A new client id has its whole quota, whatever earlier runs have read.
        let settings = format!("bootstrap.servers={server} client.id={name}-{}", self.runs);
        self.consumers
            .call(&format!("read topic={name} partitions={partitions} first={first} {settings} {options}"))
    }

    /// Waits until the consumers of a topic have all its records. Fails if one was lost, repeated or reordered.
    pub(super) fn receive(&mut self, topic: &Topic) -> Result<Received> {
        self.consumers.call(&format!("receive topic={} end={}", topic.name, self.end_of(topic)))
    }

    /// Closes all consumers.
    pub(super) fn close_consumers(&mut self) -> Result<()> {
        self.consumers.call("close")
    }

    /// Runs `work`, and returns its result with the traffic in that time.
    pub(super) fn count_traffic<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, Traffic)> {
        let before = self.traffic()?;
        let result = work(self)?;
        let after = self.traffic()?;
        let traffic = Traffic {
            uplink_bytes: after.uplink_bytes - before.uplink_bytes,
            loopback_bytes: after.loopback_bytes - before.loopback_bytes,
        };
        Ok((result, traffic))
    }

    fn traffic(&self) -> Result<Traffic> {
        let counter = |interface: &str, name: &str| -> Result<f64> {
            let file = format!("/sys/class/net/{interface}/statistics/{name}");
            Ok(self.hosts.clients.exec("cat", &[&file])?.trim().parse()?)
        };
        Ok(Traffic {
            uplink_bytes: counter(LINK, "rx_bytes")? + counter(LINK, "tx_bytes")?,
            // The loopback interface receives each byte that it sends.
            loopback_bytes: counter("lo", "rx_bytes")?,
        })
    }
}
