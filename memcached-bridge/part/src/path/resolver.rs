//! Follows the kernel's neighbour entries for the servers of the pools on the packet path.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fabric_dataplane::packet::MacAddr;
use fabric_switch::beside::neighbours::{Neighbour, Subscription};
use ipnet::Ipv4Net;
use nix::net::if_::if_nametoindex;

use super::identity::{Entry, Evidence, Scope};
use crate::config::{Pool, Server};

/// Time between two solicitations of the entries that are missing or idle.
const SOLICIT_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two lookups of the servers' host names.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum time for which a start or a reload waits for the MAC addresses of new servers.
const ARP_TIMEOUT: Duration = Duration::from_millis(200);
/// Time between two readings of the table during that wait.
const ARP_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The IP addresses of each `address` that has a host name.
type Hosts = HashMap<String, Vec<IpAddr>>;

/// The place where the host's kernel meets the node's network.
#[derive(Clone, Debug)]
pub(super) struct Link {
    /// The value of `interface`, `bridge` or `host_interface`.
    interface: Option<String>,
    is_beside: bool,
    network: Option<Ipv4Net>,
    vlan: Option<u16>,
}

impl Link {
    pub(super) fn new(switch: &fabric_switch::Config) -> Self {
        let beside = switch.beside.as_ref().map(|beside| beside.interface.clone());
        Self {
            is_beside: beside.is_some(),
            interface: beside.or_else(|| switch.host_interface.clone()),
            network: switch.address,
            vlan: switch.vlan,
        }
    }

    fn index(&self) -> Option<u32> {
        if_nametoindex(self.interface.as_deref()?).ok()
    }

    fn contains(&self, address: IpAddr) -> bool {
        matches!((self.network, address), (Some(network), IpAddr::V4(address)) if network.contains(&address))
    }

    /// Has the kernel look for the servers of `pools` beside it, because a pool without `listen` sends them nothing through the kernel.
    /// Returns whether one of them has had no entry, or is still being resolved.
    fn solicit<'a>(&self, pools: impl Iterator<Item = &'a Pool>, table: &[Neighbour]) -> bool {
        let Some(interface) = self.index().filter(|_| self.is_beside) else { return false };
        let addresses = pools.flat_map(|pool| &pool.servers).filter_map(Server::ipv4);
        let addresses: BTreeSet<Ipv4Addr> = addresses.filter(|ip| self.contains((*ip).into())).collect();
        let mut is_pending = false;
        for address in addresses {
            let entry = table.iter().find(|entry| entry.address == address && entry.interface == interface);
            is_pending |= entry.is_none_or(|entry| entry.mac.is_none());
            if entry.is_none_or(|entry| entry.is_idle)
                && let Err(error) = Neighbour::solicit(interface, address)
            {
                // The supervisor reports a missing interface and missing rights.
                tracing::debug!(%address, %error, "the kernel does not look for a server");
            }
        }
        is_pending
    }

    /// Waits until the kernel has the MAC addresses of the servers beside it, so that their first requests are not dropped. A dead server
    /// costs [`ARP_TIMEOUT`].
    pub(super) fn await_servers(&self, pools: &[Pool]) {
        let deadline = Instant::now() + ARP_TIMEOUT;
        while self.is_beside
            && Instant::now() < deadline
            && Neighbour::all().is_ok_and(|table| self.solicit(pools.iter(), &table))
        {
            thread::sleep(ARP_POLL_INTERVAL);
        }
    }
}

/// The last MAC address that the kernel has had for an IP address at one interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sighting {
    mac: MacAddr,
    is_at_link: bool,
    is_current: bool,
}

/// The entries of the servers. A server keeps its last entry while it does not answer.
pub(super) struct Resolver {
    link: Link,
    subscription: Option<Subscription>,
    /// Has a key for each IP address of a server.
    sightings: HashMap<IpAddr, Vec<Sighting>>,
    next_solicitation: Instant,
    hosts: Hosts,
    /// The thread that looks up host names. It must not hold up the caller.
    lookup: Option<JoinHandle<Hosts>>,
    next_lookup: Instant,
    /// The reason why the table could not be read the last time.
    error: Option<io::Error>,
}

impl Resolver {
    pub(super) fn new(link: Link) -> Self {
        Self {
            link,
            subscription: None,
            sightings: HashMap::new(),
            next_solicitation: Instant::now(),
            hosts: Hosts::new(),
            lookup: None,
            next_lookup: Instant::now(),
            error: None,
        }
    }

    pub(super) fn error(&self) -> Option<&io::Error> {
        self.error.as_ref()
    }

    /// Makes the next [`poll`](Self::poll) read everything, because the servers have changed.
    pub(super) fn reset(&mut self) {
        self.next_solicitation = Instant::now();
        self.next_lookup = Instant::now();
    }

    /// Reads the table if that is due. Returns whether the evidence for a server of `pools` may have changed.
    pub(super) fn poll(&mut self, pools: &[Pool]) -> bool {
        let now = Instant::now();
        let has_new_hosts = self.look_up_hosts(pools, now);
        let is_watched = |address| self.sightings.contains_key(&address);
        let has_changed = self.subscription.as_mut().is_some_and(|changes| changes.has_changed(is_watched));
        let solicits = now >= self.next_solicitation;
        if !has_new_hosts && !has_changed && !solicits {
            return false;
        }
        if solicits {
            self.next_solicitation = now + SOLICIT_INTERVAL;
        }
        let before = self.sightings.clone();
        self.error = self.read(pools, solicits).err();
        has_new_hosts || self.sightings != before
    }

    fn read(&mut self, pools: &[Pool], solicits: bool) -> io::Result<()> {
        let addresses = pools.iter().flat_map(|pool| pool.servers.iter().map(move |server| (pool, server)));
        let addresses: BTreeSet<IpAddr> =
            addresses.flat_map(|(pool, server)| self.addresses(pool, server)).collect();
        self.sightings.retain(|address, _| addresses.contains(address));
        if addresses.is_empty() {
            return Ok(());
        }
        if self.subscription.is_none() {
            self.subscription = Some(Subscription::open()?);
        }
        let mut table = Neighbour::all()?;
        table.retain(|entry| addresses.contains(&entry.address));
        let interface = self.link.index();
        for address in addresses {
            let sighting = |entry: &Neighbour| {
                let is_at_link = Some(entry.interface) == interface;
                Some(Sighting { mac: entry.mac?, is_at_link, is_current: true })
            };
            let current =
                Vec::from_iter(table.iter().filter(|entry| entry.address == address).filter_map(sighting));
            let known = self.sightings.entry(address).or_default();
            if current.is_empty() {
                known.iter_mut().for_each(|sighting| sighting.is_current = false);
            } else {
                *known = current;
            }
        }
        if solicits {
            self.link.solicit(pools.iter(), &table);
        }
        Ok(())
    }

    /// Starts or ends a lookup of the host names to which the proxy connects. Returns whether one has ended.
    fn look_up_hosts(&mut self, pools: &[Pool], now: Instant) -> bool {
        if let Some(lookup) = self.lookup.take_if(|lookup| lookup.is_finished()) {
            self.hosts.extend(lookup.join().unwrap_or_default());
            return true;
        }
        if self.lookup.is_some() || now < self.next_lookup {
            return false;
        }
        self.next_lookup = now + LOOKUP_INTERVAL;
        let servers = pools.iter().filter(|pool| pool.tcp.is_some()).flat_map(|pool| &pool.servers);
        let is_name = |address: &String| address.parse::<SocketAddr>().is_err() && !address.contains('/');
        let names: Vec<String> =
            servers.filter_map(|server| server.address.clone()).filter(is_name).collect();
        self.hosts.retain(|name, _| names.contains(name));
        if !names.is_empty() {
            let look_up = |name: String| {
                let addresses = name.to_socket_addrs().ok()?.map(|address| address.ip()).collect();
                Some((name, addresses))
            };
            let thread = thread::Builder::new().name("server-names".to_owned());
            self.lookup = thread.spawn(move || names.into_iter().filter_map(look_up).collect()).ok();
        }
        false
    }

    /// Returns the IP addresses whose entries matter for a server. In a pool without TCP, a `mac` has nothing to agree with.
    fn addresses(&self, pool: &Pool, server: &Server) -> Vec<IpAddr> {
        let Some(address) = &server.address else { return Vec::new() };
        if pool.tcp.is_none() && server.mac.is_some() {
            return Vec::new();
        }
        match address.parse::<SocketAddr>() {
            Ok(address) => vec![address.ip()],
            Err(_) => self.hosts.get(address).cloned().unwrap_or_default(),
        }
    }

    /// Returns what the configuration and the kernel say about a server of `pool`.
    pub(super) fn evidence(&self, pool: &Pool, server: &Server) -> Evidence {
        let mut entries = Vec::new();
        for address in self.addresses(pool, server) {
            for &Sighting { mac, is_at_link, is_current } in
                self.sightings.get(&address).into_iter().flatten()
            {
                // A host name is not followed, because the proxy's connections may still lead to its earlier address.
                let scope = if is_at_link && self.link.is_beside && server.ipv4().is_some() {
                    Scope::Followed
                } else if pool.vlan == self.link.vlan && (is_at_link || self.link.contains(address)) {
                    Scope::PoolNetwork
                } else {
                    Scope::OtherNetwork
                };
                entries.push(Entry { mac, scope, is_current });
            }
        }
        let entry = entries.into_iter().max_by_key(|entry| (entry.scope, Some(entry.mac) == server.mac));
        Evidence { configured: server.mac, entry }
    }
}
