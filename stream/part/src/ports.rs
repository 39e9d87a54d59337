//! Accepts clients: at `listen` for any broker, and at a port of its own for each.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use node_part::listen::{self, Linger, ListenError};
use node_part::tls::Stream;
use node_part::{BoxError, Draining, GRACE};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::KafkaPart;
use crate::address::Address;
use crate::hedge::first_success;
use crate::relay::Route;
use crate::responses::Outcome;

/// The ports of a node.
pub(crate) struct Ports {
    listen: SocketAddr,
    /// Brokers that have a port.
    brokers: BTreeSet<i32>,
    /// Open ports at which no task accepts yet, each with its broker.
    pub(crate) waiting: Vec<(TcpListener, Option<i32>)>,
}

impl Ports {
    /// Opens the port for any broker.
    pub(crate) fn open(listen: SocketAddr) -> Result<Self, ListenError> {
        Ok(Self { listen, brokers: BTreeSet::new(), waiting: vec![(open(listen)?, None)] })
    }

    /// Opens the ports of those brokers that have none. Returns a fault for each broker that is left without one.
    fn open_for(&mut self, mut brokers: Vec<i32>) -> Vec<String> {
        brokers.retain(|broker| !self.brokers.contains(broker));
        let mut faults = Vec::new();
        for broker in brokers {
            match self.open_port_of(broker) {
                Ok(listener) => {
                    self.brokers.insert(broker);
                    self.waiting.push((listener, Some(broker)));
                }
                Err(error) => faults.push(format!("clients cannot reach broker {broker}: {error}")),
            }
        }
        faults
    }

    fn open_port_of(&self, broker: i32) -> Result<TcpListener, BoxError> {
        let port = Address::from(self.listen).port_of(broker).ok_or(
            "its port at the node, that of `listen` + 1 + its id, is above 65535; lower the port of `listen` in [kafka], or the broker's id",
        )?;
        Ok(open(SocketAddr::new(self.listen.ip(), port))?)
    }
}

impl KafkaPart {
    /// Opens a port for each new broker, and tries those again that have failed.
    pub(crate) fn open_ports(&self) {
        let faults = self.ports.lock().open_for(self.relay.cluster.brokers());
        let before = std::mem::replace(&mut *self.port_faults.lock(), faults.clone());
        for fault in faults.iter().filter(|fault| !before.contains(fault)) {
            tracing::error!("{fault}");
        }
    }

    /// Accepts clients that want to talk to a broker, or to any of them, until the node drains.
    pub(crate) async fn accept(
        self: Arc<Self>,
        listener: TcpListener,
        broker: Option<i32>,
        mut draining: Draining,
    ) {
        let mut connections = JoinSet::new();
        loop {
            let (tcp, client) = tokio::select! {
                accepted = listen::accept(&listener) => accepted,
                Some(_) = connections.join_next() => continue,
                _ = draining.wait_for(|draining| *draining) => break,
            };
            let Some(place) = self.admission.admit(&tcp, client.ip()) else { continue };
            let (part, draining) = (Arc::clone(&self), draining.clone());
            connections.spawn(async move {
                if let Err(error) = part.serve_and_close(tcp, broker, draining).await {
                    tracing::debug!(%client, %error, "a Kafka connection ends");
                }
                drop(place);
            });
        }
        drop(listener);
        while connections.join_next().await.is_some() {}
    }

    /// Serves a client. A draining node leaves requests unread, so only a lingering close delivers its last replies.
    async fn serve_and_close(
        &self,
        tcp: TcpStream,
        broker: Option<i32>,
        draining: Draining,
    ) -> Result<(), BoxError> {
        // The relay consumes the stream. A second descriptor keeps the socket open. At the limit of open files there is none.
        let socket = tcp.as_fd().try_clone_to_owned().map(std::net::TcpStream::from);
        let result = self.serve_client(tcp, broker, draining.clone()).await;
        if *draining.borrow() {
            let tcp = TcpStream::from_std(socket?)?;
            Linger::until_acknowledged(GRACE).close(&tcp).await;
        }
        result
    }

    async fn serve_client(
        &self,
        tcp: TcpStream,
        broker: Option<i32>,
        draining: Draining,
    ) -> Result<(), BoxError> {
        tcp.set_nodelay(true)?;
        let address = tcp.local_addr()?.ip().to_canonical().to_string();
        let (from, tls) = (tcp.peer_addr()?.ip(), self.tls.lock().clone());
        let client = match tls {
            Some(tls) => tls.accept(tcp).await?,
            None => Stream::Plain(tcp),
        };
        // Clients check that the certificate has the name by which they connect.
        let host = client.server_name().map_or(address, str::to_owned);
        let node =
            self.config.advertised.clone().unwrap_or(Address { host, port: self.config.listen.port() });
        let cluster = &self.relay.cluster;
        // The rules are known once a broker has accepted the node's login. Brokers that take no logins would take clients for the node, by
        // its certificate.
        self.relay.rules.current().inspect_err(|_| self.relay.responses.count(Outcome::Failed))?;
        let groups = match broker {
            Some(id) => vec![Vec::from_iter(cluster.broker(id))],
            None => cluster.roster().groups().into(),
        };
        let connect =
            |address: String| async move { Ok((cluster.access().connect(&address).await?, address)) };
        // Without a broker, the client's first request is never read, but it has failed.
        let connected = first_success(groups, connect).await;
        let (broker, address) = connected.inspect_err(|_| self.relay.responses.count(Outcome::Failed))?;
        let route = Route { client: from, node, broker: address.clone() };
        tokio::select! {
            ended = Arc::clone(&self.relay).serve(client.into(), broker, route, draining) => ended,
            // The client would keep asking this broker for metadata, and never learn of the new leaders.
            () = cluster.wait_until_expelled(&address) => {
                Err(format!("broker {address} is cut off from its cluster").into())
            }
        }
    }
}

fn open(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let failed = |source| ListenError::new("Kafka", address, "tcp", "`listen` in [kafka]", source);
    listen::open(address).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_broker_without_its_port_is_a_fault_until_the_port_is_free() {
        // No other test uses this address, so none can take the port in between.
        let taken = std::net::TcpListener::bind("127.0.92.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let listen = SocketAddr::new(address.ip(), address.port() - 8);
        let mut ports = Ports { listen, brokers: BTreeSet::new(), waiting: Vec::new() };
        let faults = ports.open_for(vec![7, 70_000]);
        assert!(faults[0].contains(&format!("broker 7: cannot listen on {address}")), "{faults:?}");
        assert!(faults[1].contains("above 65535"), "{faults:?}");
        drop(taken);
        assert!(ports.open_for(vec![7]).is_empty());
        assert_eq!(ports.waiting.len(), 1);
    }
}
