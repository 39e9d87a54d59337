//! Relays what a client and a broker say to each other.
//!
//! Each client has a connection to the broker of its own, and logs in there by itself. Most messages pass as they are. The node answers
//! fetch requests. It checks the client's rights and reads its backlogs on that same connection. Where a request names a view, the node asks
//! for the source.

mod fetch;
mod login;
mod rights;
pub(crate) mod share;
mod view_offsets;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, FetchRequest, ListOffsetsRequest, MetadataRequest,
    MetadataResponse, OffsetForLeaderEpochRequest, RequestHeader,
};
use kafka_protocol::protocol::{self, Decodable};
use node_part::Draining;
use stream::fetch::{ClientInfo, Gaps, RefreshReason};
use stream::hosts::{Client, Operation};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use self::login::{ANONYMOUS, Login};
use self::rights::ClientRights;
use crate::address::Address;
use crate::cluster::{Cluster, METADATA};
use crate::codes::UNSUPPORTED_VERSION;
use crate::connection::{
    Connection, MAX_ANSWER, NodeReceiver, NodeRequest, Reader, Writer, decode_response, pass, read,
};
use crate::fetches::ConsumerHandle;
use crate::peers::{Library, Peers};
use crate::produce::{Produced, Refusal, Target, produce};
use crate::reads::Reads;
use crate::responses::{InFlight, Outcome, Responses};
use crate::rewrite::{Request, answer};
use crate::rights::Rules;
use crate::versions::{LAST_API_VERSIONS, Unknown};
use crate::{BoxError, admin, commits};

/// Requests of a connection that wait for their replies, at most. Then the client has to wait.
const MAX_WAITING: usize = 64;
/// Bytes of a request that the node reads as a whole. A read of 20,000 partitions fits.
/// While a damaged request is decoded, its lists can reserve 200 times as much address space.
const MAX_REQUEST: usize = 1 << 20;
/// How long a client may take for an answer of the node.
const TAKE: Duration = Duration::from_secs(60);
/// Requests that the node decodes.
const DECODED: [ApiKey; 6] = [
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::OffsetForLeaderEpoch,
];

/// What all connections share.
pub(crate) struct Relay {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) rules: Rules,
    pub(crate) peers: Peers,
    /// Whether commits go through [`commits::pack`].
    pub(crate) packs_commits: bool,
    pub(crate) unknown: Unknown,
    pub(crate) share_groups: share::ShareGroups,
    pub(crate) responses: Arc<Responses>,
}

/// The three parties of a connection.
pub(crate) struct Route {
    pub(crate) client: IpAddr,
    /// The node, as the client knows it.
    pub(crate) node: Address,
    pub(crate) broker: String,
}

/// A reply that somebody waits for. Replies come in the order of the requests.
enum Reply {
    /// The broker's next message, as it is.
    Passed,
    /// The broker's next message, with changes.
    Changed(Request),
    /// The broker's next message is for the node. The node's own answers do not wait for it.
    ForNode(NodeReceiver),
    /// An answer of the node, and who wants to know that the client has it.
    Own(Bytes, oneshot::Sender<()>),
}

/// The beginning of each request.
#[derive(Clone, Copy)]
struct Head {
    key: i16,
    version: i16,
    correlation: i32,
}

/// The requests of a connection.
struct Requests {
    relay: Arc<Relay>,
    client: Reader,
    broker: Writer,
    /// Address of the broker.
    address: String,
    waiting: mpsc::Sender<Reply>,
    in_flight: Arc<InFlight>,
    identity: Client,
    login: Login,
    share: share::ShareClient,
    library: Library,
    client_info: ClientInfo,
    consumer: ConsumerHandle,
    rights: ClientRights,
}

impl Relay {
    /// Serves a client until it or the broker ends the connection, or the node drains.
    pub(crate) async fn serve(
        self: Arc<Self>,
        client: Connection,
        broker: Connection,
        route: Route,
        draining: Draining,
    ) -> Result<(), BoxError> {
        let share = share::ShareClient::new(route.node.clone());
        let (waiting, replies) = mpsc::channel(MAX_WAITING);
        let in_flight = Arc::new(InFlight::new(Arc::clone(&self.responses)));
        let replies =
            pass_replies(Arc::clone(&self), broker.reader, client.writer, route.node, replies, &in_flight);
        let requests = Requests {
            client_info: ClientInfo { broker: Some(route.broker.as_str().into()), ..ClientInfo::default() },
            consumer: self.reads.fetches.add_consumer(),
            relay: self,
            client: client.reader,
            broker: broker.writer,
            address: route.broker,
            identity: Client { address: route.client, user: Some(ANONYMOUS.to_owned()) },
            login: Login::NotBegun,
            share,
            library: Library::Other,
            waiting,
            in_flight: Arc::clone(&in_flight),
            rights: ClientRights::default(),
        };
        tokio::pin!(replies);
        tokio::select! {
            ended = &mut replies => return ended,
            ended = requests.pass(draining) => ended?,
        }
        // The node drains: the client gets the replies that it waits for.
        replies.await
    }

    /// Gives views the partitions of their sources, with their leaders and leader epochs.
    pub(crate) fn show_views(&self, response: &mut MetadataResponse) {
        let views = &self.reads.views;
        let served = views.served();
        let known = self.cluster.metadata();
        for topic in response.topics.iter_mut().filter(|topic| topic.error_code == 0) {
            let Some(view) = topic.name.as_ref().and_then(|name| served.get(name.as_str())) else { continue };
            if !topic.topic_id.is_nil() && known.topic_id(&view.topic) != Some(topic.topic_id.as_u128()) {
                self.cluster.request_refresh(RefreshReason::ConsumerIsAhead);
            }
            views.with_topics(|topics| topics.show(&view.topic, &view.source, &known, topic));
        }
    }
}

/// Passes replies to the client.
async fn pass_replies(
    relay: Arc<Relay>,
    mut broker: Reader,
    mut client: Writer,
    node: Address,
    mut replies: mpsc::Receiver<Reply>,
    in_flight: &InFlight,
) -> Result<(), BoxError> {
    let mut for_node = VecDeque::<NodeReceiver>::new();
    loop {
        let reply = tokio::select! {
            reply = replies.recv() => reply,
            arrived = wait_for_broker(&mut broker, in_flight) => {
                arrived?;
                if let Some(receiver) = for_node.pop_front() {
                    receiver.receive(&mut broker).await?;
                    continue;
                }
                replies.recv().await
            }
        };
        // The broker answers the node's earlier requests first.
        if !matches!(reply, None | Some(Reply::Own(..) | Reply::ForNode(_))) {
            for receiver in for_node.drain(..) {
                wait_for_broker(&mut broker, in_flight).await?;
                receiver.receive(&mut broker).await?;
            }
        }
        match reply {
            None => return Ok(()),
            Some(Reply::Own(reply, taken)) => {
                in_flight.complete_oldest();
                let written = async {
                    client.write_all(&reply).await?;
                    client.flush().await
                };
                timeout(TAKE, written).await.map_err(|_| "the client does not read its response")??;
                _ = taken.send(());
                continue;
            }
            Some(Reply::Passed) => {
                wait_for_broker(&mut broker, in_flight).await?;
                in_flight.complete_oldest();
                let len = broker.read_u32().await?;
                client.write_u32(len).await?;
                pass(&mut broker, &mut client, len as usize).await?;
            }
            Some(Reply::Changed(request)) => {
                wait_for_broker(&mut broker, in_flight).await?;
                in_flight.complete_oldest();
                let len = broker.read_u32().await? as usize;
                let reply = read(&mut broker, len, MAX_ANSWER).await?;
                client.write_all(&request.rewritten(&relay, reply, &node).await?).await?;
            }
            Some(Reply::ForNode(receiver)) => {
                for_node.push_back(receiver);
                continue;
            }
        }
        client.flush().await?;
    }
}

/// Waits until the broker has sent something. If the connection ends instead, counts the requests in flight and returns an error.
async fn wait_for_broker(broker: &mut Reader, in_flight: &InFlight) -> Result<(), BoxError> {
    let outcome = match broker.fill_buf().await.map_err(|error| error.kind()) {
        Ok([_, ..]) => return Ok(()),
        Ok([]) | Err(ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof) => Outcome::Closed,
        Err(_) => Outcome::Failed,
    };
    in_flight.end_all(outcome);
    Err("the connection to the broker has ended".into())
}

/// Returns true once the other side has closed the connection, and false if it has sent something.
async fn is_closed(connection: &mut Reader) -> bool {
    connection.fill_buf().await.map_or(true, <[u8]>::is_empty)
}

impl Requests {
    /// Passes requests until the node drains.
    async fn pass(mut self, mut draining: Draining) -> Result<(), BoxError> {
        loop {
            let len = tokio::select! {
                len = self.client.read_u32() => len? as usize,
                _ = draining.wait_for(|draining| *draining) => return Ok(()),
            };
            let mut head = [0; 8];
            let rest = len.checked_sub(head.len()).ok_or("a request without a header")?;
            self.client.read_exact(&mut head).await?;
            let [k0, k1, v0, v1, correlation @ ..] = head;
            let (key, version) = (i16::from_be_bytes([k0, k1]), i16::from_be_bytes([v0, v1]));
            let known = ApiKey::try_from(key).ok();
            let parsed = Head { key, version, correlation: i32::from_be_bytes(correlation) };
            let mut produced = Produced::default();
            self.relay.unknown.check(key, version)?;
            self.in_flight.push(known);
            match known {
                Some(key @ ApiKey::ApiVersions) if version > LAST_API_VERSIONS => {
                    pass(&mut self.client, &mut tokio::io::sink(), rest).await?;
                    self.reply(unknown_version(key, parsed)?).await?;
                    continue;
                }
                Some(key) if DECODED.contains(&key) => {
                    let body = read(&mut self.client, rest, MAX_REQUEST).await?;
                    if self.answer(key, parsed, &mut [&head[..], &body].concat().into()).await? {
                        continue;
                    }
                    self.begin(len, &head).await?;
                    self.broker.write_all(&body).await?;
                }
                Some(key)
                    if self.relay.packs_commits
                        && commits::REQUESTS.contains(&key)
                        && rest <= MAX_REQUEST =>
                {
                    self.commit(key, version, &head, rest).await?;
                }
                Some(ApiKey::WriteTxnMarkers) if rest <= MAX_REQUEST => {
                    let request =
                        Bytes::from([&head[..], &read(&mut self.client, rest, MAX_REQUEST).await?].concat());
                    if self.refuse_abort(parsed, request.clone()).await? {
                        continue;
                    }
                    self.begin(len, &request).await?;
                }
                Some(key @ (ApiKey::ShareGroupHeartbeat | ApiKey::ShareFetch)) => {
                    self.share_request(key, parsed, &head, rest).await?;
                    continue;
                }
                Some(ApiKey::Produce) => {
                    self.begin(len, &head).await?;
                    produced = self.produce(rest, version).await?;
                    if !produced.has_reply {
                        self.broker.flush().await?;
                        self.in_flight.complete_newest();
                        continue;
                    }
                }
                _ => {
                    self.begin(len, &head).await?;
                    pass(&mut self.client, &mut self.broker, rest).await?;
                }
            }
            let names_peers = known == Some(ApiKey::Metadata) && self.library.needs_peers(version);
            if names_peers {
                self.relay.peers.settle().await;
            }
            let request = known.map(|key| Request { key, version, produced, names_peers });
            let changed = request.filter(|request| request.is_rewritten(&self.relay));
            self.end(changed.map_or(Reply::Passed, Reply::Changed)).await?;
        }
    }

    /// Passes the rest of a producer's request.
    async fn produce(&mut self, len: usize, version: i16) -> Result<Produced, BoxError> {
        let (views, rules, client) =
            (self.relay.reads.views.served(), self.relay.rules.current()?, &self.identity);
        let (views, rules, cluster) = (&views, &rules, &self.relay.cluster);
        let refuse = move |target| async move {
            let topic = match target {
                Target::Name(name) => name,
                // The node follows the topics of all views.
                Target::Id(id) if rules.is_empty() => cluster.topic_name(id)?,
                Target::Id(id) => match cluster.find_name(id).await {
                    Ok(name) => name,
                    Err(code) => return Some(Refusal::of_unknown_id(code)),
                },
            };
            match views.get(&topic) {
                Some(view) => Some(Refusal::of_view(view)),
                None => {
                    rules.refuse(client, Operation::Write, &topic).then(|| Refusal::of_host(&topic, rules))
                }
            }
        };
        Ok(produce(&mut self.client, &mut self.broker, len, version, refuse).await?)
    }

    /// Passes a commit of offsets, of which `head` is read and `rest` bytes follow.
    async fn commit(&mut self, key: ApiKey, version: i16, head: &[u8], rest: usize) -> io::Result<()> {
        let request = Bytes::from([head, &read(&mut self.client, rest, MAX_REQUEST).await?].concat());
        match commits::pack(key, version, request.clone(), &self.relay.reads.views) {
            Some(packed) => self.broker.write_all(&packed).await,
            None => self.begin(request.len(), &request).await,
        }
    }

    /// Answers a request that aborts a transaction in a view. Returns false if it is another one.
    async fn refuse_abort(&mut self, head: Head, request: Bytes) -> Result<bool, BoxError> {
        let views = self.relay.reads.views.served();
        let Some(response) = admin::refuse_abort(head.version, request, &views) else { return Ok(false) };
        // The broker closes the connection of a client that has not logged in.
        self.ask(METADATA, &MetadataRequest::default().with_topics(Some(Vec::new()))).await?;
        self.reply(answer(ApiKey::WriteTxnMarkers, head.version, head.correlation, &response)?).await?;
        Ok(true)
    }

    /// Begins to send a request to the broker.
    async fn begin(&mut self, len: usize, head: &[u8]) -> io::Result<()> {
        self.broker.write_u32(len as u32).await?;
        self.broker.write_all(head).await
    }

    /// Sends the rest of a request, whose reply is next.
    async fn end(&mut self, reply: Reply) -> Result<(), BoxError> {
        self.broker.flush().await?;
        Ok(self.waiting.send(reply).await?)
    }

    /// Sends an answer of the node. Like a broker, it goes on with the next request once the client has the answer.
    async fn reply(&mut self, answer: Bytes) -> Result<(), BoxError> {
        let (taken, is_taken) = oneshot::channel();
        self.waiting.send(Reply::Own(answer, taken)).await?;
        Ok(is_taken.await?)
    }

    /// Asks the broker in the client's name.
    async fn ask<R: protocol::Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, BoxError> {
        let (request, response) = NodeRequest::new(version, request, self.client_info.client_id.clone())?;
        self.send_for_node(request).await?;
        decode_response::<R>(version, response.message.await?)
    }

    /// Sends a request in the client's name, whose response is for the node.
    async fn send_for_node(&mut self, request: NodeRequest) -> Result<(), BoxError> {
        self.broker.write_all(&request.message).await?;
        self.end(Reply::ForNode(request.receiver)).await
    }

    /// Answers a request. Returns false if the broker has to.
    async fn answer(&mut self, key: ApiKey, head: Head, body: &mut Bytes) -> Result<bool, BoxError> {
        let Head { version, correlation, .. } = head;
        let header = RequestHeader::decode(body, key.request_header_version(version))?;
        // A copy of the id does not keep the whole request in memory.
        self.client_info.client_id = header.client_id.as_ref().map(|id| id.to_string().into());
        let answer = match key {
            ApiKey::ApiVersions => {
                let request = ApiVersionsRequest::decode(body, version).unwrap_or_default();
                let (name, id) = (&request.client_software_name, header.client_id.unwrap_or_default());
                self.library = Library::of(name, &id);
                self.client_info.gaps = Gaps::of(name, &request.client_software_version, &id);
                return Ok(false);
            }
            ApiKey::SaslHandshake => {
                answer(key, version, correlation, &self.handshake(version, body).await?)?
            }
            ApiKey::SaslAuthenticate => return self.note_authenticate(version, body).map(|()| false),
            ApiKey::Fetch => {
                return self.fetch(head, FetchRequest::decode(body, version)?).await.map(|()| true);
            }
            ApiKey::ListOffsets => {
                let request = ListOffsetsRequest::decode(body, version)?;
                if !self.has_views(request.topics.iter().map(|topic| &topic.name)) {
                    return Ok(false);
                }
                let response = self.ask_by_topic(
                    request,
                    version,
                    (|request| &mut request.topics, |topic| &mut topic.name),
                    (|response| &mut response.topics, |topic| &mut topic.name),
                );
                answer(key, version, correlation, &response.await?)?
            }
            _ => {
                let request = OffsetForLeaderEpochRequest::decode(body, version)?;
                if !self.has_views(request.topics.iter().map(|topic| &topic.topic)) {
                    return Ok(false);
                }
                let response = self.ask_by_topic(
                    request,
                    version,
                    (|request| &mut request.topics, |topic| &mut topic.topic),
                    (|response| &mut response.topics, |topic| &mut topic.topic),
                );
                answer(key, version, correlation, &response.await?)?
            }
        };
        self.reply(answer).await?;
        if key == ApiKey::SaslHandshake && version == 0 {
            self.pass_tokens().await?;
        }
        Ok(true)
    }
}

/// Answers as a broker does that does not know the version. The client then asks in an older one.
fn unknown_version(key: ApiKey, head: Head) -> Result<Bytes, BoxError> {
    let known = ApiVersion::default().with_api_key(head.key).with_max_version(LAST_API_VERSIONS);
    let known =
        ApiVersionsResponse::default().with_error_code(UNSUPPORTED_VERSION).with_api_keys(vec![known]);
    answer(key, 0, head.correlation, &known)
}
