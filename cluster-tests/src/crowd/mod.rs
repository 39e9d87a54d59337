//! A flash crowd: many racks with slow uplinks read the same new file at once.
//!
//! Each rack is a network namespace with one process, which serves the file at port 9340 of its loopback interface. So an uplink
//! carries only the traffic between racks. Rack 0 is the origin: it has the file in a folder, and nginx serves that folder.
//!
//! | module | contents |
//! |---|---|
//! | `network` | the racks, their zones and their byte counters |
//! | `nodes` | a node in each rack |

mod network;
mod nodes;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crate::nginx::Nginx;
use crate::rack::{Host, Process};
use crate::random::Random;
use crate::{RackError, line, wait};
use network::Network;
pub use nodes::Origin;

/// The number of the origin's rack. Readers are in the racks from 1 on.
pub const ORIGIN: usize = 0;
/// The URL from which the reader of each rack gets the file.
const URL: &str = "http://127.0.0.1:9340/files/model.bin";
const FILE: &str = "model.bin";
const NGINX_PORT: u16 = 8000;
/// The timeout of a start, and of a whole read.
const TIMEOUT: Duration = Duration::from_secs(90);
/// A transfer has begun when the origin has sent so much.
const BEGUN_BYTES: u64 = 64 << 10;

/// The racks and their processes. They are gone when this is dropped.
pub struct Crowd {
    file: Vec<u8>,
    /// The address at which readers reach nginx.
    server: SocketAddr,
    // Dropped before the network, which has their folder.
    processes: BTreeMap<usize, Process>,
    _nginx: Nginx,
    network: Network,
}

/// A failure during a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nothing fails.
    None,
    /// The last of the readers begins first. Its process is killed when the origin has sent half of the file.
    FirstDies,
}

/// The result of a transfer. A copy is the size of the file; the counts include packet headers and acknowledgements.
#[derive(Debug)]
pub struct Transfer {
    /// The time at which each surviving reader had the file, in ascending order.
    pub seconds: Vec<f64>,
    /// The copies that each rack sent, by its number.
    pub sent: Vec<f64>,
    /// The copies that entered each zone.
    pub entered: BTreeMap<String, f64>,
}

impl Transfer {
    /// Returns the most copies that one rack sent, without the origin.
    pub fn most_sent(&self) -> f64 {
        self.sent[ORIGIN + 1..].iter().copied().fold(0.0, f64::max)
    }
}

impl Crowd {
    /// Builds the origin and a rack for each name. A name such as `a/1` puts the rack into the zone `a`.
    ///
    /// # Errors
    /// If a command fails, as it does without root.
    pub fn build(racks: &[String], uplink_mbit: u32, file_bytes: usize) -> Result<Self, RackError> {
        let network = Network::build(racks, uplink_mbit)?;
        let (file, folder) = (Random::new(1).bytes(file_bytes), network.path("files"));
        let write = || {
            fs::create_dir(&folder)?;
            let mut written = File::create(folder.join(FILE))?;
            written.write_all(&file)?;
            // A cache may distrust a file that has just changed.
            written.set_modified(SystemTime::now() - Duration::from_secs(3600))
        };
        write().map_err(RackError::io("write the origin's file"))?;
        let origin = &network.racks[ORIGIN];
        let (listen, root) = ((origin.address, NGINX_PORT).into(), format!("root {folder:?};"));
        let nginx = origin.run(|| Nginx::start(&network.path(""), listen, "", &root))?;
        Ok(Self { file, server: listen, processes: BTreeMap::new(), _nginx: nginx, network })
    }

    /// Puts a long [line](mod@line) in front of nginx, for the nodes that start after this call.
    ///
    /// # Errors
    /// If the relay cannot listen.
    pub fn delay_origin(&mut self, round_trip: Duration) -> Result<(), RackError> {
        let server = self.server;
        self.server = self.racks()[ORIGIN]
            .run(|| line::to(server, round_trip))
            .map_err(RackError::io("start the relay"))?;
        Ok(())
    }

    /// Returns the racks, with the origin first.
    pub fn racks(&self) -> &[Host] {
        &self.network.racks
    }

    /// Returns the path of the origin's file.
    pub fn file(&self) -> PathBuf {
        self.path("files").join(FILE)
    }

    /// Returns the path of a file that is removed with the racks.
    pub fn path(&self, name: &str) -> PathBuf {
        self.network.path(name)
    }

    /// Starts the process of a rack, and waits until it prints `ready`.
    ///
    /// # Errors
    /// If it does not start; with its log.
    pub fn start(&mut self, rack: usize, program: &str, arguments: &[&str]) -> Result<(), RackError> {
        let mut command = self.racks()[rack].command(program)?;
        let mut process = Process::start(&format!("rack-{rack}"), &self.path(""), command.args(arguments))?;
        process.wait_line("ready", TIMEOUT)?;
        self.processes.insert(rack, process);
        Ok(())
    }

    /// Measures T: the time in which one rack gets the file directly from nginx.
    ///
    /// # Errors
    /// If the read fails.
    pub fn direct_read(&self) -> Result<Duration, RackError> {
        let (url, begun) = (self.nginx_url() + FILE, Instant::now());
        read(&self.racks()[ORIGIN + 1], &url, &self.file).map(|ended| ended - begun)
    }

    /// Lets these racks read the file at once, and checks every byte.
    ///
    /// # Errors
    /// If a surviving reader does not get the file. The logs are kept then.
    pub fn transfer(&mut self, readers: &[usize], fault: Fault) -> Result<Transfer, RackError> {
        let (before, begun) = (self.network.counters()?, Instant::now());
        let ends = self.read_at_once(readers, fault).inspect_err(|_| self.network.keep_logs())?;
        let mut seconds: Vec<f64> = ends.into_iter().map(|end| (end - begun).as_secs_f64()).collect();
        seconds.sort_by(f64::total_cmp);
        let after = self.network.counters()?;
        let copies = |after: u64, before: u64| (after - before) as f64 / self.file.len() as f64;
        let sent = after.sent.iter().zip(before.sent).map(|(after, before)| copies(*after, before));
        let entered =
            after.entered.iter().map(|(zone, after)| (zone.clone(), copies(*after, before.entered[zone])));
        Ok(Transfer { seconds, sent: sent.collect(), entered: entered.collect() })
    }

    /// Returns the times at which the surviving readers were done.
    fn read_at_once(&mut self, readers: &[usize], fault: Fault) -> Result<Vec<Instant>, RackError> {
        let Self { file, processes, network, .. } = self;
        let (file, network) = (&*file, &*network);
        let before = network.counters()?.sent[ORIGIN];
        let wait_sent = |bytes: u64| {
            wait::until_true(format!("{bytes} bytes from the origin"), TIMEOUT, || {
                network.counters().is_ok_and(|now| now.sent[ORIGIN] - before >= bytes)
            })
        };
        let (first, survivors) = match readers {
            [survivors @ .., first] if fault == Fault::FirstDies => (Some(first), survivors),
            all => (None, all),
        };
        thread::scope(|scope| {
            let begin = |&rack: &usize| scope.spawn(move || read(&network.racks[rack], URL, file));
            if let Some(first) = first {
                begin(first);
                wait_sent(BEGUN_BYTES)?;
            }
            let reads: Vec<_> = survivors.iter().map(begin).collect();
            if let Some(first) = first {
                wait_sent(file.len() as u64 / 2)?;
                processes.remove(first);
            }
            reads.into_iter().map(|read| read.join().expect("a reader does not panic")).collect()
        })
    }

    fn nginx_url(&self) -> String {
        format!("http://{}/", self.server)
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        self.processes.clear();
        // Each node reserves 1 GiB, which must not stay with the logs of a failure.
        _ = fs::remove_dir_all(self.path(nodes::DISKS));
    }
}

/// Reads a URL in a rack, and compares the body with `expected`. Returns the time of the last byte.
fn read(rack: &Host, url: &str, expected: &[u8]) -> Result<Instant, RackError> {
    let get = || {
        let agent = ureq::Agent::config_builder().timeout_global(Some(TIMEOUT)).build().new_agent();
        let mut body = agent.get(url).call().map_err(io::Error::other)?.into_body().into_reader();
        let (mut buffer, mut offset) = (vec![0; 256 << 10], 0);
        loop {
            let failed = |what: &str| Err(io::Error::other(format!("{what} after {offset} bytes")));
            match body.read(&mut buffer) {
                Ok(0) if offset == expected.len() => return Ok(Instant::now()),
                Ok(0) => return failed("the body ended"),
                Ok(length) if expected[offset..].starts_with(&buffer[..length]) => offset += length,
                Ok(_) => return failed("wrong bytes"),
                Err(error) => return failed(&error.to_string()),
            }
        }
    };
    rack.run(get).map_err(RackError::io(format!("rack {} reads {url}", rack.name)))
}
