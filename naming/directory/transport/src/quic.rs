//! A transport over QUIC. Messages from a node to itself skip the network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use crate::stream::MAX_CHUNK_BYTES;
use crate::{Broken, Channel, Opening, Receive, Transport};
use fabric_quic::{
    BindError, BookFull, Builder, Config, Endpoint, Files, Identity, IdentityError, IncomingStream, Messages,
    Services, Streams,
};
use naming::{HostPort, NodeId};
use naming_directory::Bytes;

/// The numbers are part of the protocol between nodes.
const RAFT: Messages = Messages::new(1, "directory-raft").max_bytes(Channel::Raft.max_bytes());
const REQUEST: Messages = Messages::new(3, "directory-request").max_bytes(Channel::Request.max_bytes());
const RESPONSE: Messages = Messages::new(4, "directory-response").max_bytes(Channel::Response.max_bytes());
const SNAPSHOT: Streams = Streams::new(5, "directory-snapshot").max_chunk_bytes(MAX_CHUNK_BYTES);

/// The network settings of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Place {
    /// The UDP address that the node listens on.
    pub listen: SocketAddr,
    /// The node's certificate and key. With `signs_for`, they are those of a CA.
    pub files: Files,
    /// The lifetime of the certificates that the node signs for itself, if it does.
    pub signs_for: Option<Duration>,
    /// The known addresses of other nodes. The link's owner resolves the DNS names among them.
    pub peers: BTreeMap<NodeId, HostPort>,
}

/// An error while the node joins the network.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum LinkError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Full(#[from] BookFull),
}

/// The connection of a node to all other nodes.
pub struct Link {
    carrier: Arc<Carrier>,
    /// The channels of the directory and of the other parts. Each attempt to listen gets a clone.
    services: Services,
}

struct Carrier {
    node: NodeId,
    endpoint: OnceLock<Endpoint>,
    here: Here,
}

/// The node's receiver. It owns the transport, so this reference is weak.
type Here = Arc<OnceLock<Weak<dyn Receive>>>;

impl Link {
    /// Opens the link of a node and listens as `place` says. Without a `place` the node can only send
    /// messages to itself. `services` has the channels of the node's other parts. Must be called on a
    /// tokio runtime.
    ///
    /// # Errors
    /// If the certificate is not usable, or the address is taken.
    pub fn open(node: NodeId, place: Option<&Place>, mut services: Services) -> Result<Self, LinkError> {
        let carrier = Arc::new(Carrier { node, endpoint: OnceLock::new(), here: Here::default() });
        declare_channels(&mut services, &carrier.here);
        let link = Self { carrier, services };
        place.map_or(Ok(()), |place| link.connect(place, &BTreeSet::new()))?;
        Ok(link)
    }

    /// Starts to listen if the link does not yet, and refuses the `revoked` nodes from the first packet on. Otherwise loads the
    /// certificate files again. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If the certificate is not usable, or the address is taken. Then nothing has changed.
    pub fn connect(&self, place: &Place, revoked: &BTreeSet<NodeId>) -> Result<(), LinkError> {
        let identity = identity(self.carrier.node, place)?;
        if let Some(endpoint) = self.endpoint() {
            return Ok(endpoint.reload(identity)?);
        }
        _ = self.carrier.endpoint.set(bind(identity, place, self.services.clone(), revoked)?);
        Ok(())
    }

    /// The transport for the node's server and client.
    pub fn transport(&self) -> Arc<dyn Transport> {
        Arc::clone(&self.carrier) as Arc<dyn Transport>
    }

    /// The QUIC endpoint, if the link listens.
    pub fn endpoint(&self) -> Option<&Endpoint> {
        self.carrier.endpoint.get()
    }

    /// Delivers messages to `receiver` until it is dropped. Earlier messages are lost. Must be called once.
    pub fn deliver_to<R: Receive>(&self, receiver: &Arc<R>) {
        _ = self.carrier.here.set(Arc::downgrade(&(Arc::clone(receiver) as Arc<dyn Receive>)));
    }
}

/// Reads or signs the certificate of `node`.
fn identity(node: NodeId, place: &Place) -> Result<Identity, LinkError> {
    if let Some(lifetime) = place.signs_for {
        return Ok(Identity::sign(&place.files, node, lifetime)?);
    }
    let identity = Identity::open(&place.files)?;
    identity.must_be(node)?;
    Ok(identity)
}

/// Adds the directory's own channels, which deliver to the node's receiver.
fn declare_channels(services: &mut Services, here: &Here) {
    for channel in Channel::ALL {
        let here = Arc::clone(here);
        services.messages_to(messages(channel), move |message| {
            if let Some(receiver) = here.get().and_then(Weak::upgrade) {
                receiver.receive(message.from, channel, message.bytes);
            }
        });
    }
    let mut snapshots = services.streams(&SNAPSHOT);
    let here = Arc::clone(here);
    tokio::spawn(async move {
        while let Some(IncomingStream { from, opening, sender, receiver }) = snapshots.recv().await {
            if let Some(server) = here.get().and_then(Weak::upgrade) {
                server.accept(from, opening, (sender, receiver).into());
            }
        }
    });
}

fn bind(
    identity: Identity,
    place: &Place,
    services: Services,
    revoked: &BTreeSet<NodeId>,
) -> Result<Endpoint, LinkError> {
    let mut builder = Builder::new(identity, Config::default(), services);
    builder.revoke(revoked);
    let endpoint = builder.bind(place.listen)?;
    for (peer, address) in &place.peers {
        endpoint.set_addresses(*peer, address.socket_address().as_slice())?;
    }
    Ok(endpoint)
}

fn messages(channel: Channel) -> &'static Messages {
    match channel {
        Channel::Raft => &RAFT,
        Channel::Request => &REQUEST,
        Channel::Response => &RESPONSE,
    }
}

impl Transport for Carrier {
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> bool {
        if to == self.node {
            let Some(receiver) = self.here.get().and_then(Weak::upgrade) else { return false };
            receiver.receive(to, channel, message);
            return true;
        }
        // The endpoint counts dropped messages.
        self.endpoint.get().is_some_and(|endpoint| endpoint.send(to, messages(channel), message).is_ok())
    }

    fn open(&self, to: NodeId, opening: Bytes) -> Opening {
        let endpoint = self.endpoint.get().cloned();
        Box::pin(async move {
            let endpoint = endpoint.ok_or_else(|| Broken("this node does not listen".to_owned()))?;
            Ok(endpoint.open(to, &SNAPSHOT, opening).await?.into())
        })
    }
}
