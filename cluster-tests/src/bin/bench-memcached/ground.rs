//! The processes: two memcached servers, and every middle box in front of them.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddrV4;
use std::path::Path;

use cluster_tests::RackError;
use cluster_tests::bench::twemproxy;
use cluster_tests::load::{Target, Transport, prefill};
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::proxied;
use cluster_tests::rack::find_program;
use cluster_tests::scratch::Scratch;

use crate::arms::Arm;
use crate::cores::Cores;
use crate::point::Point;
use crate::versus::Binary;

const SERVERS: usize = 2;
/// The hash of all middle boxes. The keys differ only in their last digits, so the default `fnv1a_64` would put them on one server.
const HASH: &str = "murmur";

/// The servers of all arms and rounds. Each has all keys.
pub(crate) struct Servers {
    services: Vec<Service>,
    /// Dropped after the processes that write to it.
    scratch: Scratch,
}

/// All middle boxes of a round.
pub(crate) struct Ground<'a> {
    servers: &'a [Service],
    middle_boxes: BTreeMap<Arm, Service>,
}

/// One arm, ready to be measured.
pub(crate) struct Subject<'a> {
    /// Where clients connect to.
    addresses: Vec<SocketAddrV4>,
    /// The middle box, if there is one.
    pub(crate) middle_box: Option<&'a Service>,
    /// The servers behind it.
    pub(crate) servers: &'a [Service],
}

impl Servers {
    /// Starts the servers, and fills them with the keys of these points.
    pub(crate) fn start(points: &[Point], cores: &Cores) -> Result<Self, Box<dyn Error>> {
        let scratch = Scratch::new("bench-memcached")?;
        let start = |number| Service::memcached(&format!("mc{number}"), scratch.path());
        let services = cores.start_server(|| (1..=SERVERS).map(start).collect::<Result<Vec<_>, _>>())??;
        let key_sets = BTreeMap::from_iter(points.iter().map(|point| (point.value_bytes, point.cold_keys())));
        for server in &services {
            key_sets.values().try_for_each(|keys| prefill(server.address(), *keys))?;
        }
        Ok(Self { services, scratch })
    }

    /// Starts the middle box of an arm, if it has one.
    pub(crate) fn start_middle_box(&self, arm: Arm, binary: &Binary) -> Result<Option<Service>, RackError> {
        let addresses = Vec::from_iter(self.services.iter().map(Service::address));
        start_middle_box(arm, binary, self.scratch.path(), &addresses)
    }
}

impl<'a> Ground<'a> {
    /// Starts the middle boxes that `arms` need. Those that do not start are told to `failed` and left out.
    pub(crate) fn build(
        servers: &'a Servers,
        arms: &[Arm],
        cores: &Cores,
        mut failed: impl FnMut(Arm, Box<dyn Error>),
    ) -> Result<Self, Box<dyn Error>> {
        let binary = Binary::measured()?;
        let mut middle_boxes = BTreeMap::new();
        for arm in arms {
            match cores.start_middle_box(|| servers.start_middle_box(*arm, &binary))? {
                Ok(Some(service)) => drop(middle_boxes.insert(*arm, service)),
                Ok(None) => {}
                Err(error) => failed(*arm, error.into()),
            }
        }
        Ok(Self { servers: &servers.services, middle_boxes })
    }

    /// The parts of an arm; `None` if its middle box did not start.
    pub(crate) fn subject(&self, arm: Arm) -> Option<Subject<'_>> {
        let middle_box = self.middle_boxes.get(&arm);
        let addresses = match (arm, middle_box) {
            (Arm::Direct, _) => self.servers.iter().map(Service::address).collect(),
            (_, Some(middle_box)) => vec![middle_box.address()],
            (_, None) => return None,
        };
        Some(Subject { addresses, middle_box, servers: self.servers })
    }
}

impl Subject<'_> {
    /// Where so many connections go.
    pub(crate) fn target(&self, connections: usize) -> Target {
        let addresses = self.addresses[..self.addresses.len().min(connections)].to_vec();
        Target { transport: Transport::Tcp, sockets: connections / addresses.len(), addresses }
    }
}

/// The middle box of `arm`, if it has one, in front of `servers`.
fn start_middle_box(
    arm: Arm,
    binary: &Binary,
    directory: &Path,
    servers: &[SocketAddrV4],
) -> Result<Option<Service>, RackError> {
    let (listen, side) = (free_address()?, free_address()?);
    let node = |name: &str, keys: &str, sections: &str| {
        let keys = format!("listen = \"{listen}\"\nhash = \"{HASH}\"\n{keys}");
        let pool = proxied::pool("web", &keys, "mc", servers.iter().copied());
        binary.start(name, directory, listen, &format!("[admin]\nlisten = \"{side}\"\n{sections}\n{pool}"))
    };
    let service = match arm {
        Arm::Direct => return Ok(None),
        Arm::Twemproxy | Arm::TwemproxyHot => {
            let name = format!("twemproxy-{}", listen.port());
            let file = directory.join(format!("{name}.yml")).display().to_string();
            let config = twemproxy::config_with_hash(HASH, listen, servers.iter().copied());
            std::fs::write(&file, config).map_err(RackError::io(format!("write {file}")))?;
            // It would show its statistics at a fixed port.
            let arguments = ["-c", &file, "-a", "127.0.0.1", "-s", &side.port().to_string()];
            Service::start(&name, directory, listen, &find_program("nutcracker")?, &arguments)
        }
        Arm::Miss => node("miss", binary.uncached_pool(), ""),
        Arm::Poll => node("poll", binary.uncached_pool(), "[proxy]\nidle = \"poll\""),
        Arm::Shared => node("shared", binary.uncached_pool(), ""),
        // Every key turns hot at its second request.
        Arm::Hit => node("hit", "coherence = \"node\"\ncache = \"256MiB\"\nhot_threshold = 2", ""),
    };
    service.map(Some)
}
