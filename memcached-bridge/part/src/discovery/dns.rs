//! Lists of servers from DNS.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};

use super::Answer;
use crate::config::Server;

/// How long a DNS server may take for an answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the DNS servers of the system, or one of its own.
pub(super) struct Dns(TokioResolver);

impl Dns {
    /// Reads the system's settings anew: they may have changed. `server` is asked in place of the system's servers.
    pub(super) fn new(server: Option<SocketAddr>) -> Result<Self, String> {
        let mut builder = match server {
            None => TokioResolver::builder_tokio().map_err(|error| format!("/etc/resolv.conf: {error}"))?,
            Some(address) => {
                let mut server = NameServerConfig::udp_and_tcp(address.ip());
                server.connections.iter_mut().for_each(|connection| connection.port = address.port());
                let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
                let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
                builder.options_mut().use_hosts_file = ResolveHosts::Never;
                builder
            }
        };
        // The list is asked for again anyway.
        (builder.options_mut().timeout, builder.options_mut().attempts) = (TIMEOUT, 1);
        builder.build().map(Self).map_err(|error| error.to_string())
    }

    /// Returns a server for each address of `host`, all at `port`.
    pub(super) async fn addresses(&self, host: &str, port: u16) -> Result<Answer, String> {
        let (addresses, valid) = self.resolve(host).await?;
        let server = |ip| {
            let address = SocketAddr::new(ip, port).to_string();
            Server { name: address.clone(), mac: None, address: Some(address), port: None, weight: 1 }
        };
        Ok(Answer { servers: addresses.into_iter().map(server).collect(), valid })
    }

    /// Returns the IPv4 addresses of `host`, or its IPv6 addresses if it has no others. A server with both would be in the list twice.
    pub(super) async fn resolve(&self, host: &str) -> Result<(Vec<IpAddr>, Duration), String> {
        if let Ok(address) = host.parse() {
            return Ok((vec![address], Duration::MAX));
        }
        let found = self.lookup_addresses(parse(host)?).await;
        let (records, _) = records_of(found, host)?;
        let addresses: Vec<IpAddr> = records.iter().filter_map(|record| record.data.ip_addr()).collect();
        if addresses.is_empty() {
            return Err(format!("DNS has no address for `{host}`"));
        }
        Ok((addresses, valid(&records)))
    }

    /// Looks up A records, and AAAA records if there are none.
    ///
    /// With a `search` list, an error concerns only the last name that was tried. So NXDOMAIN does not rule out AAAA records. It may also hide a
    /// lost reply for the right name, so that name is asked for A records again.
    async fn lookup_addresses(&self, name: Name) -> Result<Lookup, NetError> {
        let is_empty = |found: &Result<Lookup, NetError>| match found {
            Ok(found) => found.answers().iter().all(|record| record.data.ip_addr().is_none()),
            Err(error) => error.is_no_records_found(),
        };
        let ipv4 = self.0.lookup(name.clone(), RecordType::A).await;
        if !is_empty(&ipv4) {
            return ipv4;
        }
        let ipv6 = self.0.lookup(name, RecordType::AAAA).await?;
        let ipv4 = self.0.lookup(ipv6.query().name().clone(), RecordType::A).await;
        if is_empty(&ipv4) { Ok(ipv6) } else { ipv4 }
    }

    /// Returns the server of each SRV record of `name`. Of several priorities only the first counts.
    pub(super) async fn records(&self, name: &str) -> Result<Answer, String> {
        let (records, additional) = records_of(self.0.lookup(parse(name)?, RecordType::SRV).await, name)?;
        let services: Vec<&SRV> = records
            .iter()
            .filter_map(|record| match &record.data {
                RData::SRV(service) if !service.target.is_root() => Some(service),
                _ => None,
            })
            .collect();
        let Some(first) = services.iter().map(|service| service.priority).min() else {
            return Err(format!("DNS has no SRV record for `{name}`"));
        };
        let services: Vec<&SRV> = services.into_iter().filter(|service| service.priority == first).collect();
        // Most DNS servers send the addresses along.
        let mut known: HashMap<&Name, IpAddr> = HashMap::new();
        for record in &additional {
            if let Some(ip) = record.data.ip_addr() {
                known.entry(&record.name).and_modify(|known| *known = ip.min(*known)).or_insert(ip);
            }
        }
        let weights: Vec<u32> = services.iter().map(|service| u32::from(service.weight)).collect();
        let server = async |(service, weight): (&SRV, u32)| {
            let host = service.target.to_ascii().trim_end_matches('.').to_lowercase();
            let ip = match known.get(&service.target) {
                Some(ip) => Some(*ip),
                None => {
                    self.resolve(&format!("{host}.")).await.ok().and_then(|(ips, _)| ips.into_iter().min())
                }
            };
            let address = ip.map(|ip| SocketAddr::new(ip, service.port).to_string());
            Server { name: format!("{host}:{}", service.port), mac: None, address, port: None, weight }
        };
        let servers = join_all(services.into_iter().zip(shares(&weights)).map(server)).await;
        Ok(Answer { servers, valid: valid(&records).min(valid(&additional)) })
    }
}

/// Parses a name. Unlike the resolver's own parser, this one takes underscores (RFC 2181, section 11).
fn parse(name: &str) -> Result<Name, String> {
    Name::from_str_relaxed(name).map_err(|error| format!("`{name}` is not a valid DNS name: {error}"))
}

/// Returns the records that a lookup of `name` has found, and those that came along. Both lists may be empty.
fn records_of(found: Result<Lookup, NetError>, name: &str) -> Result<(Vec<Record>, Vec<Record>), String> {
    match found {
        Ok(found) => Ok((found.answers().to_vec(), found.additionals().to_vec())),
        Err(error) if error.is_nx_domain() => Err(format!("DNS does not know `{name}`")),
        Err(error) if error.is_no_records_found() => Ok((Vec::new(), Vec::new())),
        Err(NetError::Timeout) => Err("the DNS server does not answer".to_owned()),
        Err(error) => Err(format!("no answer from DNS: {error}")),
    }
}

/// How long `records` may be used.
fn valid(records: &[Record]) -> Duration {
    let seconds =
        records.iter().filter(|record| record.data.record_type() != RecordType::OPT).map(|record| record.ttl);
    seconds.min().map_or(Duration::MAX, |seconds| Duration::from_secs(seconds.into()))
}

/// Returns the weights without their common factor. Kubernetes divides 100 by the number of servers, so that all weights change with
/// each server, and their proportions do not.
fn shares(weights: &[u32]) -> Vec<u32> {
    let divisor = |one: u32, other: u32| {
        let (mut one, mut other) = (one, other);
        while other > 0 {
            (one, other) = (other, one % other);
        }
        one
    };
    let common = weights.iter().copied().fold(0, divisor).max(1);
    weights.iter().map(|weight| (weight / common).max(1)).collect()
}

#[cfg(test)]
mod tests {
    use super::shares;

    #[test]
    fn weights_keep_their_proportions() {
        assert_eq!(shares(&[33, 33, 33]), [1, 1, 1]);
        assert_eq!(shares(&[10, 20, 50]), [1, 2, 5]);
        assert_eq!(shares(&[0, 0]), [1, 1]);
        assert_eq!(shares(&[0, 7]), [1, 1]);
        assert_eq!(shares(&[3, 7]), [3, 7]);
    }
}
