//! Calls the fetchers and [`Rights`] in the order in which a node does, and carries out their actions.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::{FetchRequest, FetchResponse};

use super::cluster::{Sender, Topic, address};
use super::world::{Exchange, LATENCY, NODE, PEER, World};
use super::{millis, seconds};
use crate::batch::{Record, filter, gap_before};
use crate::codes;
use crate::fetch::{
    Action, ClientInfo, ConsumerId, Fetcher, FilterJob, PartitionUsage, Response, ResponseLimits, Rights,
    RightsCheck, Server, Subject, TopicKey, UpstreamFailure, UpstreamRequest, UpstreamResponse,
};
use crate::ranges::{Amount, Chunk};

/// The client id of the requests in the node's own name.
pub(super) const NODE_CLIENT_ID: &str = "node";
pub(super) const NO_LIMITS: ResponseLimits = ResponseLimits { max_bytes: u64::MAX, may_wait: true };
/// A request on a client's connection has stalled after this time.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that a response takes beyond its wait, whatever the servers do.
const MAX_DELAY: Duration = Duration::from_millis(5500);

/// The node's side of a client's connection.
pub(super) struct Connection {
    consumer: ConsumerId,
    rights: Rights,
    is_checking: bool,
    /// The topics of the last request.
    topics: Vec<TopicKey>,
    /// The arrival and the limits of a request that waits for a check of its rights.
    unchecked: Option<(Instant, ResponseLimits)>,
}

/// Waits for the response to a consumer.
pub(super) struct Waiter {
    serial: u64,
    latest: Instant,
    respond: Responder,
}

type Responder = Box<dyn FnOnce(&mut World, Response)>;
type PeerResponse = (FetchResponse, Vec<PartitionUsage>);

/// Clients.
impl World {
    pub(super) fn connect(&mut self, user: usize) {
        let consumer = self.fetchers[NODE].add_consumer();
        let connection = Connection {
            consumer,
            rights: Rights::default(),
            is_checking: false,
            topics: Vec::new(),
            unchecked: None,
        };
        self.connections.insert(user, connection);
        self.clients[user].reset_session();
        self.clients[user].connected = self.now;
        self.after(Duration::ZERO, move |world| world.send_request(user, consumer));
        self.renew_rights_forever(user, consumer);
    }

    pub(super) fn disconnect(&mut self, user: usize) {
        let Some(Connection { consumer, .. }) = self.connections.remove(&user) else { return };
        self.waiters.remove(&(NODE, consumer));
        self.fetchers[NODE].remove_consumer(consumer);
    }

    pub(super) fn reconnect(&mut self, user: usize) {
        self.disconnect(user);
        self.connect(user);
    }

    /// Returns a user's connection, unless it has ended.
    fn connection(&mut self, user: usize, consumer: ConsumerId) -> Option<&mut Connection> {
        self.connections.get_mut(&user).filter(|connection| connection.consumer == consumer)
    }

    fn send_request(&mut self, user: usize, consumer: ConsumerId) {
        if self.connection(user, consumer).is_none() {
            return;
        }
        let client = &mut self.clients[user];
        let request = client.next_request(self.now);
        let info = ClientInfo {
            client_id: Some(client.client_id().into()),
            broker: Some(address(client.settings.broker)),
            gaps: client.settings.gaps,
        };
        let topics = self.update(NODE, |fetcher, now| fetcher.handle_request(consumer, &request, info, now));
        self.connection(user, consumer).unwrap().topics = topics.unwrap();
        self.respond_once_checked(user, consumer, self.now, NO_LIMITS);
    }

    fn respond_once_checked(
        &mut self,
        user: usize,
        consumer: ConsumerId,
        arrived: Instant,
        limits: ResponseLimits,
    ) {
        let now = self.now;
        let Some(connection) = self.connection(user, consumer) else { return };
        if let Some(check) = connection.rights.missing_check(&connection.topics, arrived, now) {
            connection.unchecked = Some((arrived, limits));
            return self.send_check(user, consumer, check);
        }
        let subject = |key: &TopicKey| {
            connection.rights.verdict(key, arrived).unwrap().map(|()| Topic::of(key).subject())
        };
        let subjects = connection.topics.iter().map(|key| (key.clone(), subject(key))).collect();
        let max_wait = self.clients[user].settings.max_wait;
        let respond = move |world: &mut Self, response| world.respond_to_client(user, consumer, response);
        self.begin_response(NODE, consumer, &subjects, limits, max_wait, respond);
    }

    fn respond_to_client(&mut self, user: usize, consumer: ConsumerId, response: Response) {
        if self.connection(user, consumer).is_none() {
            return;
        }
        if self.chance(self.faults.dropped_response) {
            let limits = ResponseLimits { max_bytes: self.rng.u64(..2000), may_wait: false };
            let delay = millis(self.rng.u64(..200));
            return self
                .after(delay, move |world| world.respond_once_checked(user, consumer, world.now, limits));
        }
        self.update(NODE, |fetcher, _| fetcher.end_request(consumer));
        let pause = self.clients[user].handle_response(&response.into_message().0, &self.cluster, self.now);
        self.after(pause, move |world| world.send_request(user, consumer));
    }

    fn renew_rights_forever(&mut self, user: usize, consumer: ConsumerId) {
        let now = self.now;
        let Some(connection) = self.connection(user, consumer) else { return };
        if let Some(check) = connection.rights.renewal(&connection.topics, now) {
            self.send_check(user, consumer, check);
        }
        self.after(millis(500), move |world| world.renew_rights_forever(user, consumer));
    }

    /// Sends a check, unless another one is in flight.
    fn send_check(&mut self, user: usize, consumer: ConsumerId, check: RightsCheck) {
        if std::mem::replace(&mut self.connection(user, consumer).unwrap().is_checking, true) {
            return;
        }
        let message = check.message();
        let reply = move |world: &mut Self, response: Option<FetchResponse>| {
            let Some(connection) = world.connection(user, consumer) else { return };
            let Some(response) = response else { return world.reconnect(user) };
            connection.is_checking = false;
            connection.rights.handle_response(check, &response);
            if let Some((arrived, limits)) = connection.unchecked.take() {
                world.respond_once_checked(user, consumer, arrived, limits);
            }
        };
        let client = &self.clients[user];
        let sender = Sender { user: Some(user), client_id: client.client_id() };
        self.call_broker(client.settings.broker, sender, message, Box::new(reply));
    }
}

/// Both nodes.
impl World {
    /// Calls a fetcher, and starts all its actions.
    pub(super) fn update<T>(&mut self, node: usize, call: impl FnOnce(&mut Fetcher, Instant) -> T) -> T {
        let result = call(&mut self.fetchers[node], self.now);
        self.start_actions(node);
        result
    }

    fn start_actions(&mut self, node: usize) {
        while let Some(action) = self.fetchers[node].poll_action() {
            match action {
                Action::Send(request) => self.send_upstream(node, request),
                Action::Filter(job) => self.after(millis(2), move |world| {
                    let result = world.apply_view(&job);
                    world.update(node, |fetcher, now| fetcher.handle_filtered(job.id, result, now));
                }),
                Action::Resume(consumer) => self.after(Duration::ZERO, move |world| {
                    world.update(node, |fetcher, now| fetcher.handle_timeout(consumer, now));
                }),
                Action::Respond(consumer, response) => {
                    let waiter = self.waiters.remove(&(node, consumer)).expect("nobody waits for a response");
                    self.after(Duration::ZERO, move |world| (waiter.respond)(world, response));
                }
                Action::RefreshMetadata(_) => {
                    self.after(2 * LATENCY, move |world| world.refresh_metadata(node))
                }
            }
        }
    }

    pub(super) fn begin_response(
        &mut self,
        node: usize,
        consumer: ConsumerId,
        subjects: &HashMap<TopicKey, Result<Subject, i16>>,
        limits: ResponseLimits,
        max_wait: Duration,
        respond: impl FnOnce(&mut Self, Response) + 'static,
    ) {
        let serial = self.next_serial();
        let latest = self.now + MAX_DELAY.max(max_wait + seconds(1));
        self.waiters.insert((node, consumer), Waiter { serial, latest, respond: Box::new(respond) });
        self.update(node, |fetcher, now| fetcher.begin_response(consumer, subjects, limits, now));
        self.set_timer(node, consumer, serial);
    }

    fn set_timer(&mut self, node: usize, consumer: ConsumerId, serial: u64) {
        let Some(time) = self.fetchers[node].next_timeout(consumer, self.now) else {
            self.waiters.remove(&(node, consumer));
            return;
        };
        self.after(time - self.now, move |world| {
            let Some(waiter) = world.waiters.get(&(node, consumer)).filter(|waiter| waiter.serial == serial)
            else {
                return;
            };
            assert!(world.now <= waiter.latest, "a response is overdue");
            world.update(node, |fetcher, now| fetcher.handle_timeout(consumer, now));
            world.set_timer(node, consumer, serial);
        });
    }

    fn apply_view(&self, job: &FilterJob) -> Result<Chunk, i16> {
        let view = Topic { view: job.read.log.view, ..Topic::of(&TopicKey::Name(job.read.topic.clone())) };
        if let Some(source) = job.source.clone() {
            let filtered = filter(&source.batches, &|record: Record<'_>| view.shows(record.offset));
            let kept = Amount { records: filtered.kept as u64, bytes: filtered.batches.len() as u64 };
            return Ok(Chunk { batches: filtered.batches, source: source.kept, kept, ..source });
        }
        let partition = self.cluster.partition(view, job.read.log.partition);
        let next = partition.log_start;
        if job.read.offset >= next {
            return Err(codes::OUT_OF_RANGE);
        }
        let batches = gap_before((next, partition.epoch));
        Ok(Chunk {
            kept: Amount { records: 0, bytes: batches.len() as u64 },
            batches,
            next,
            ..Chunk::default()
        })
    }

    fn send_upstream(&mut self, node: usize, request: UpstreamRequest) {
        let UpstreamRequest { id, server, view, owner, message } = request;
        let client_id = owner.as_ref().and_then(|owner| owner.client_id.as_deref()).unwrap_or(NODE_CLIENT_ID);
        let own = owner.as_ref().filter(|owner| owner.uses_own_connection).map(|owner| owner.consumer);
        let user = self.connections.iter().find(|(_, connection)| Some(connection.consumer) == own);
        let sender = Sender { user: user.map(|(user, _)| *user), client_id: client_id.to_owned() };
        let broker = (0..3).find(|broker| server == Server::Broker(address(*broker)));
        let index = self.exchanges.len();
        let request = message.clone();
        self.exchanges.push(Exchange {
            sent: self.now,
            node,
            broker,
            sender: sender.clone(),
            request,
            response: None,
        });
        let complete = move |world: &mut Self, outcome: Result<PeerResponse, UpstreamFailure>| {
            let outcome = outcome.map(|(response, usages)| {
                world.exchanges[index].response = Some(response.clone());
                UpstreamResponse::new(
                    response,
                    0,
                    usages.into_iter().map(|usage| (usage.source, usage.failures)).collect(),
                )
            });
            world.update(node, |fetcher, now| fetcher.handle_response(id, outcome, now));
        };
        let Some(broker) = broker else {
            let reply = move |world: &mut Self, response: Option<PeerResponse>| {
                if response.is_none() {
                    world.peer.set(false);
                }
                complete(world, response.ok_or(UpstreamFailure::Aborted));
            };
            return self
                .after(LATENCY, move |world| world.serve_peer(&message, view, sender.client_id, reply));
        };
        let own = sender.user.zip(own);
        if own.is_some() {
            self.after(STALL_TIMEOUT, move |world| {
                world.update(node, |fetcher, now| fetcher.handle_stall(id, now))
            });
        }
        let reply = move |world: &mut Self, response: Option<FetchResponse>| {
            let outcome = match (own, response) {
                (Some((user, consumer)), _) if world.connection(user, consumer).is_none() => {
                    Err(UpstreamFailure::Aborted)
                }
                (_, Some(response)) => Ok((response, Vec::new())),
                (Some((user, _)), None) => {
                    world.reconnect(user);
                    Err(UpstreamFailure::Aborted)
                }
                (None, None) => Err(UpstreamFailure::Unreachable),
            };
            complete(world, outcome);
        };
        self.call_broker(broker, sender, message, Box::new(reply));
    }

    fn serve_peer(
        &mut self,
        request: &FetchRequest,
        view: u64,
        client_id: String,
        reply: impl FnOnce(&mut Self, Option<PeerResponse>) + 'static,
    ) {
        let client = ClientInfo { client_id: Some(client_id.into()), ..ClientInfo::default() };
        let accepted = self.update(PEER, |fetcher, now| {
            let consumer = fetcher.consumer_of_peer(request)?;
            Ok((consumer, fetcher.handle_request(consumer, request, client, now)?))
        });
        let (consumer, topics) = match accepted {
            Ok(accepted) => accepted,
            Err(code) => {
                return self.transmit((FetchResponse::default().with_error_code(code), Vec::new()), reply);
            }
        };
        let subject = |key: &TopicKey| Topic { view, ..Topic::of(key) }.subject_in(key.id().as_u128());
        let subjects = topics.iter().map(|key| (key.clone(), Ok(subject(key)))).collect();
        let respond = move |world: &mut Self, response: Response| {
            world.update(PEER, |fetcher, _| fetcher.end_request(consumer));
            world.transmit(response.into_message(), reply);
        };
        self.begin_response(
            PEER,
            consumer,
            &subjects,
            NO_LIMITS,
            millis(request.max_wait_ms as u64),
            respond,
        );
    }
}
