//! Resolves the DNS names in `[fabric]`, again and again. Registrations and the endpoint have only socket addresses.
//!
//! The node starts without DNS. A name keeps its last addresses while it does not resolve.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use naming::{HostPort, NodeId};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use crate::{Directory, Fabric};

/// The pause between two lookups of a name.
const PAUSE: Duration = Duration::from_secs(10);
/// The pause while a lookup fails or the node has no lease, because a name may be about to appear or to move.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Maximum number of addresses for a name. A dial tries them one after the other.
const MAX_ADDRESSES: usize = 4;

/// The addresses of `[fabric]`, as far as they are resolved.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Addresses {
    /// The addresses at which other nodes reach this one.
    pub(crate) own: Vec<SocketAddr>,
    pub(crate) peers: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The reason why the node has no address of its own.
    pub(crate) fault: Option<String>,
    /// The other lookups that fail.
    pub(crate) notes: Vec<String>,
    /// Whether the first lookup of each name has ended.
    is_complete: bool,
}

/// The last addresses of a name, and the error of its last lookup.
#[derive(Default)]
struct Lookup {
    addresses: Vec<SocketAddr>,
    error: Option<String>,
}

impl Addresses {
    fn new(fabric: &Fabric, lookups: &BTreeMap<HostPort, Lookup>) -> Self {
        let of = |host: &HostPort| match lookups.get(host) {
            Some(lookup) => lookup.addresses.clone(),
            None => host.socket_address().into_iter().collect(),
        };
        let mut addresses = Self {
            own: of(&fabric.address),
            peers: fabric.place.peers.iter().map(|(peer, host)| (*peer, of(host))).collect(),
            is_complete: names(fabric).iter().all(|name| lookups.contains_key(name)),
            ..Self::default()
        };
        for (peer, last) in &fabric.last_addresses {
            let known = addresses.peers.entry(*peer).or_default();
            if !known.contains(last) {
                known.push(*last);
            }
        }
        for (name, error) in lookups.iter().filter_map(|(name, last)| Some((name, last.error.as_ref()?))) {
            let text = format!("cannot resolve {name} in [fabric]: {error}; check DNS and /etc/hosts");
            if *name == fabric.address && addresses.own.is_empty() {
                addresses.fault = Some(format!("other nodes have no address for this node: {text}"));
            } else {
                addresses.notes.push(text);
            }
        }
        addresses
    }
}

impl Directory {
    /// Returns the address at which other nodes reach this one. `None` without `[fabric]`, or if its name has not resolved yet.
    pub fn address(&self) -> Option<SocketAddr> {
        let configured = self.fabric.borrow().as_ref()?.address.socket_address();
        configured.or_else(|| self.addresses.borrow().own.first().copied())
    }

    /// Waits until each name in a working `[fabric]` has been looked up once, with or without success.
    pub(crate) async fn looked_up(&self) {
        if self.fabric.borrow().is_some() {
            // The sender lives as long as the directory.
            _ = self.addresses.subscribe().wait_for(|addresses| addresses.is_complete).await;
        }
    }
}

pub(super) async fn keep(directory: Arc<Directory>) {
    let (mut configured, mut lookups) = (directory.fabric.subscribe(), BTreeMap::new());
    let publish = |new: Addresses| {
        directory.addresses.send_if_modified(|old| std::mem::replace(old, new) != *old);
    };
    loop {
        let fabric = configured.borrow_and_update().clone();
        if let Some(fabric) = fabric {
            let names = names(&fabric);
            lookups.retain(|name, _| names.contains(name));
            // Plain addresses do not wait for DNS.
            publish(Addresses::new(&fabric, &lookups));
            let results = join_all(names.iter().map(|name| resolve(name, fabric.place.listen))).await;
            for (name, result) in names.into_iter().zip(results) {
                let lookup = lookups.entry(name).or_default();
                match result {
                    Ok(addresses) => *lookup = Lookup { addresses, error: None },
                    Err(error) => lookup.error = Some(error),
                }
            }
            publish(Addresses::new(&fabric, &lookups));
        }
        let has_failed = lookups.values().any(|lookup| lookup.error.is_some());
        let retry = async {
            sleep(RETRY_PAUSE).await;
            while !has_failed && directory.has_lease() {
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            () = retry => {}
            _ = timeout(PAUSE, configured.changed()) => {}
        }
    }
}

fn names(fabric: &Fabric) -> BTreeSet<HostPort> {
    let hosts = fabric.place.peers.values().chain([&fabric.address]);
    hosts.filter(|host| host.socket_address().is_none()).cloned().collect()
}

async fn resolve(name: &HostPort, listen: SocketAddr) -> Result<Vec<SocketAddr>, String> {
    usable(lookup_host(name.to_string()).await.map_err(|error| error.to_string())?.collect(), listen)
}

/// Selects the addresses that suit a socket at `listen`. They are sorted, because DNS servers rotate their answers.
fn usable(found: BTreeSet<SocketAddr>, listen: SocketAddr) -> Result<Vec<SocketAddr>, String> {
    let is_dual_stack = listen.is_ipv6() && listen.ip().is_unspecified();
    let suits = |address: &SocketAddr| {
        // Debian's /etc/hosts gives a machine's own name the address 127.0.1.1.
        let is_only_local = address.ip().is_loopback() && !listen.ip().is_loopback();
        !is_only_local && (is_dual_stack || address.is_ipv4() == listen.is_ipv4())
    };
    let usable: Vec<_> = found.iter().copied().filter(suits).take(MAX_ADDRESSES).collect();
    match found.first() {
        Some(first) if usable.is_empty() => {
            Err(format!("its address {} is not usable for a node that listens at {listen}", first.ip()))
        }
        _ => Ok(usable),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gives_no_loopback_address_and_none_of_another_ip_version() {
        let all = ["10.0.0.1:1", "[fd00::1]:1", "127.0.1.1:1"].map(|text| text.parse().unwrap());
        assert_eq!(usable(all.into(), "0.0.0.0:1".parse().unwrap()).unwrap(), all[..1]);
        assert_eq!(usable(all.into(), "[::]:1".parse().unwrap()).unwrap(), all[..2]);
        assert!(usable([all[2]].into(), all[0]).unwrap_err().contains("127.0.1.1"));
    }
}
