//! A sender, a collector, and the box between them.

use std::error::Error;
use std::net::{SocketAddrV4, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::bench::accounts::{self, Accounts, Position};
use cluster_tests::rack::{Form, NODE_ADDRESS, Process, Rack, SwitchProgram};
use cluster_tests::{rsyslog, wait};

use super::rules::{LINES, Line, Rule};

const PORT: u16 = 514;
const WARM_UP: Duration = Duration::from_millis(200);
const DURATION: Duration = Duration::from_secs(1);

/// The program that filters on the host of the rack's Linux bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Node,
    Rsyslog,
    /// The bridge forwards all lines.
    None,
}

/// The box's cost for a datagram that was sent to it, kept or not.
pub(super) struct Cost {
    pub(super) process_us: f64,
    pub(super) receiving_us: f64,
    pub(super) datagrams_per_s: f64,
}

impl Cost {
    pub(super) fn total_us(&self) -> f64 {
        self.process_us + self.receiving_us
    }
}

/// A rack whose first client sends lines to its second.
pub(super) struct Path {
    program: Program,
    lines: Vec<Line>,
    sender: UdpSocket,
    collector: UdpSocket,
    accounts: Accounts,
    _relay: Option<Process>,
    rack: Rack,
}

impl Path {
    pub(super) fn build(program: Program, rule: Rule) -> Result<Self, Box<dyn Error>> {
        let builder = Rack::builder("datagrams").clients(2).servers(0);
        let builder = if program == Program::Node {
            let filter =
                format!("[[filter]]\nname = 'logs'\nport = {PORT}\nwhere = '{}'", rule.predicate).parse()?;
            builder.form(Form::BesideBridge).configure(|config| {
                config.pool.clear();
                config.dataplane.kernel_path = "auto";
                config.more = filter;
            })
        } else {
            builder.switch(SwitchProgram::Bridge)
        };
        let rack = builder.build()?;

        let collector_address = SocketAddrV4::new(rack.client(1).address, PORT);
        let collector = rack.client(1).run(|| UdpSocket::bind(collector_address))?;
        collector.set_read_timeout(Some(wait::DEADLINE))?;
        let sender = rack.client(0).run(|| UdpSocket::bind("0.0.0.0:0"))?;
        let relay = if program == Program::Rsyslog {
            let host = rack.switch_host();
            host.exec("ip", &["address", "add", &format!("{NODE_ADDRESS}/24"), "dev", "br0"])?;
            sender.connect((NODE_ADDRESS, PORT))?;
            Some(rsyslog::start_relay(host, rule.rsyslog_condition, collector_address)?)
        } else {
            sender.connect(collector_address)?;
            None
        };
        let process = rack.switch_process_id().or(relay.as_ref().map(Process::id));
        let accounts = Accounts::open(&rack, Position::Switch, process)?;
        Ok(Self { program, lines: rule.lines(), sender, collector, accounts, _relay: relay, rack })
    }

    /// Sends a line in each `interval`, or bursts if that is zero. Fails unless the box handles each line, and keeps the right ones.
    pub(super) fn cost(&self, interval: Duration) -> Result<Cost, Box<dyn Error>> {
        let cost = self.rack.client(0).run(|| self.cost_on_one_core(interval));
        cost.map_err(|error| error as Box<dyn Error>)
    }

    fn cost_on_one_core(&self, interval: Duration) -> Result<Cost, Box<dyn Error + Send + Sync>> {
        accounts::pin_this_thread()?;
        // Reading the counters costs the node CPU time, so it stays outside the measured time.
        let handled_before = self.handled()?;
        let sent_in_warm_up = self.send(interval, WARM_UP)?;
        let before = self.accounts.read()?;
        let start = Instant::now();
        let sent = self.send(interval, DURATION)?;
        let elapsed = start.elapsed();
        let spent = self.accounts.read()?.since(before);

        // The collector cannot notice the loss of an unwanted line, which would make the box look cheaper.
        let expected = handled_before + sent_in_warm_up + sent;
        let has_handled_all = || self.handled().is_ok_and(|handled| handled == expected);
        wait::until_true("the box to count each line", wait::DEADLINE, has_handled_all)?;

        let us_per_datagram = |time: Duration| time.as_secs_f64() * 1e6 / sent as f64;
        Ok(Cost {
            process_us: us_per_datagram(spent.box_process),
            receiving_us: us_per_datagram(spent.box_receiving),
            datagrams_per_s: sent as f64 / elapsed.as_secs_f64(),
        })
    }

    /// Sends all lines, collects the kept ones, and repeats that for `duration`. Returns the number of datagrams sent.
    fn send(&self, interval: Duration, duration: Duration) -> Result<u64, Box<dyn Error + Send + Sync>> {
        let start = Instant::now();
        let mut next = start;
        let mut sent = 0;
        while start.elapsed() < duration {
            for line in &self.lines {
                thread::sleep(next.saturating_duration_since(Instant::now()));
                next += interval;
                self.sender.send(line.text.as_bytes())?;
            }
            sent += LINES as u64;
            self.collect()?;
        }
        Ok(sent)
    }

    fn collect(&self) -> Result<(), String> {
        let mut buffer = [0; 1500];
        for line in self.lines.iter().filter(|line| line.is_kept || self.program == Program::None) {
            let received = self.collector.recv(&mut buffer);
            let len = received.map_err(|error| format!("{} did not arrive: {error}", line.text))?;
            if buffer[..len] != *line.text.as_bytes() {
                return Err(format!("{} arrived instead of {}", buffer[..len].escape_ascii(), line.text));
            }
        }
        Ok(())
    }

    /// Returns the number of datagrams that the node has evaluated, that rsyslog has read, or that the bridge has delivered.
    fn handled(&self) -> Result<u64, Box<dyn Error + Send + Sync>> {
        let reader = match self.program {
            Program::Node => {
                let metrics = self.rack.admin().metrics()?;
                return Ok((metrics.sum("filter_matched") + metrics.sum("filter_unmatched")) as u64);
            }
            Program::Rsyslog => self.rack.switch_host(),
            Program::None => self.rack.client(1),
        };
        let counters = reader.exec("cat", &["/proc/net/snmp"])?;
        // `InDatagrams` is the first column. The line of the names precedes that of the numbers.
        let first_number = |line: &str| line.strip_prefix("Udp: ")?.split(' ').next()?.parse().ok();
        Ok(counters.lines().find_map(first_number).ok_or("/proc/net/snmp has no counters of UDP")?)
    }
}
