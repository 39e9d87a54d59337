//! A node with its replicas on fake disks. It plays the role of the shell.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use naming::NodeId;
use naming_directory::catalog::snapshot::Restore;
use naming_directory::catalog::{Catalog, NameRange};
use naming_directory::group::{
    Config, Incoming, Outgoing, ProposeError, ReadId, Retired, StepError, Unsynced,
};
use naming_directory::log::{Base, HardState, Log, Members, Record};
use naming_directory::replica::{Output, Replica, RequestId, SplitOff};
use naming_directory::{Position, proto};
use naming_directory_client::balance::Observer;
use naming_directory_transport::beginning::{Beginning, StoreId};
use naming_directory_transport::wire;

use crate::broken::Broken;
use crate::clients::{Answer, Body, Request, read};
use crate::disk::Disk;
use crate::invariants::Seen;
use crate::network::Micros;
use crate::start::Identity;
use crate::world::{Context, Event, Shard, TICK_MICROS};

/// The length of the changes that each state remembers.
const HISTORY_BYTES: usize = 1 << 14;

/// An event for a node.
#[derive(Debug)]
pub(crate) enum HostEvent {
    Tick,
    /// A message from a peer, with the snapshot that it announces.
    Deliver {
        shard: Shard,
        bytes: Vec<u8>,
        chunks: Option<Vec<Vec<u8>>>,
    },
    /// Tells the sender of a snapshot whether its peer has received it.
    Report {
        shard: Shard,
        peer: NodeId,
        delivered: bool,
    },
    /// The announced snapshot is durable.
    Staged {
        shard: Shard,
        message: Option<Incoming>,
        chunks: Vec<Vec<u8>>,
    },
    /// The first `batches` batches are synced.
    Synced {
        shard: Shard,
        batches: usize,
    },
    /// The replica's own snapshot is durable.
    SnapshotDurable {
        shard: Shard,
        position: Position,
        chunks: Vec<Vec<u8>>,
    },
    Request(Request),
    /// The answers to a round of questions of a node with a new store.
    Answers(Vec<(NodeId, wire::Description)>),
}

pub(crate) struct Host {
    pub(crate) id: NodeId,
    /// The number of starts.
    pub(crate) life: u64,
    pub(crate) up: bool,
    /// The lead of the node's clock over the simulation's time.
    pub(crate) clock_offset: Micros,
    /// The rate of the node's clock in thousandths.
    clock_rate: u64,
    /// The longest duration of a sync.
    pub(crate) sync_micros: Micros,
    pub(crate) identity: Identity,
    /// Set while the node runs with a store that never had a shard.
    pub(crate) beginning: Option<Beginning>,
    /// The memory of the node's balancer, while the node leads the first shard.
    pub(crate) observer: Option<Observer>,
    pub(crate) shards: BTreeMap<Shard, Slot>,
    requests: BTreeMap<u64, Request>,
    next_request: u64,
    /// The last state of each replica that the node gave up. It is durable.
    retired: BTreeMap<Shard, Retired>,
}

/// A replica and its disk. The disk survives a crash.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) disk: Disk,
    pub(crate) live: Option<Live>,
}

pub(crate) struct Live {
    pub(crate) replica: Replica,
    seen: Seen,
    /// Records that wait for a sync, with the number of batches that must be durable.
    unsynced: VecDeque<(Unsynced, usize)>,
    syncing: bool,
}

impl Host {
    pub(crate) fn new(id: NodeId, store: StoreId, clock_rate: u64) -> Self {
        Self {
            id,
            life: 0,
            up: false,
            clock_offset: 0,
            clock_rate,
            sync_micros: 1_000,
            identity: Identity::new(store),
            beginning: None,
            observer: None,
            shards: BTreeMap::new(),
            requests: BTreeMap::new(),
            next_request: 0,
            retired: BTreeMap::new(),
        }
    }

    /// Writes the first state and log of a group to the disk.
    pub(crate) fn found(&mut self, members: Members) {
        let state = Catalog::new(NameRange::all(), Position::FIRST, HISTORY_BYTES);
        let log = Log::begin(Base { position: Position::FIRST, members });
        self.create(Shard(0), &SplitOff { state, log });
    }

    fn create(&mut self, shard: Shard, begin: &SplitOff) {
        let disk = &mut self.shards.entry(shard).or_default().disk;
        disk.begin(begin.log.clone());
        let chunks = naming_directory::catalog::snapshot::SnapshotWriter::new(&begin.state).collect();
        disk.keep_snapshot(begin.state.position(), chunks);
    }

    pub(crate) fn clock(&self, now: Micros) -> Duration {
        Duration::from_micros(self.clock_offset + now * self.clock_rate / 1000)
    }

    /// Schedules an event that a restart of the node cancels.
    fn after(&self, delay: Micros, event: HostEvent, ctx: &mut Context) {
        ctx.after(delay, Event::Host { host: self.id, life: Some(self.life), event });
    }

    pub(crate) fn handle(&mut self, event: HostEvent, ctx: &mut Context) -> Result<(), String> {
        match event {
            HostEvent::Tick => self.tick(ctx),
            HostEvent::Deliver { shard, bytes, chunks } => self.receive(shard, &bytes, chunks, ctx),
            HostEvent::Report { shard, peer, delivered } => {
                let Some(live) = self.live(shard) else { return Ok(()) };
                live.replica.report_snapshot(peer, delivered);
                self.drive(shard, ctx)
            }
            HostEvent::Staged { shard, message, chunks } => {
                let Ok(state) = restore(&chunks) else { return Ok(()) };
                if let Some(slot) = self.shards.get_mut(&shard) {
                    slot.disk.keep_snapshot(state.position(), chunks);
                }
                self.joined(ctx);
                message.map_or(Ok(()), |message| self.step(shard, message, Some(state), ctx))
            }
            HostEvent::Synced { shard, batches } => self.synced(shard, batches, ctx),
            HostEvent::SnapshotDurable { shard, position, chunks } => {
                let Some(Slot { disk, live }) = self.shards.get_mut(&shard) else { return Ok(()) };
                disk.keep_snapshot(position, chunks);
                let Some(live) = live else { return Ok(()) };
                live.replica.snapshot_taken(position);
                disk.drop_snapshots_before(position.index);
                self.drive(shard, ctx)
            }
            HostEvent::Request(request) => self.serve(request, ctx),
            HostEvent::Answers(answers) => self.take_answers(&answers, ctx),
        }
    }

    pub(crate) fn start(&mut self, ctx: &mut Context) -> Result<(), String> {
        self.life += 1;
        self.up = true;
        self.after(0, HostEvent::Tick, ctx);
        self.begin(ctx);
        let shards: Vec<Shard> = self.shards.keys().copied().collect();
        shards.into_iter().try_for_each(|shard| self.open(shard, ctx))
    }

    /// Opens the replica on the shard's disk. An empty disk makes an empty replica.
    pub(crate) fn open(&mut self, shard: Shard, ctx: &mut Context) -> Result<(), String> {
        let (id, life) = (self.id, self.life);
        let fail = |problem: String| format!("node {id} cannot start: {problem}");
        let slot = self.shards.entry(shard).or_default();
        let log = slot.disk.recover().map_err(|error| fail(error.to_string()))?;
        let state = match slot.disk.snapshot_for(&log) {
            Some(chunks) => restore(chunks).map_err(|error| fail(error.to_string()))?,
            None => Catalog::new(NameRange::all(), Position::default(), HISTORY_BYTES),
        };
        let retired = self.retired.get(&shard).copied().unwrap_or_default();
        let config = Config { seed: ctx.settings.seed ^ (life << 40), retired, ..ctx.settings.config(id) };
        ctx.note(|| {
            let state = state.position();
            let (first, last, hard_state) = (log.first_index(), log.last_index(), log.hard_state());
            format!(
                "node {id} shard {}: starts with entries {first} to {last}, {hard_state:?}, state {state}",
                shard.0
            )
        });
        let replica = Replica::open(config, log, state).map_err(|error| fail(error.to_string()))?;
        let (seen, unsynced) = (Seen::default(), VecDeque::new());
        slot.live = Some(Live { replica, seen, unsynced, syncing: false });
        self.drive(shard, ctx)
    }

    /// Simulates a power failure.
    pub(crate) fn crash(&mut self, ctx: &mut Context) {
        ctx.note(|| format!("node {} crashes", self.id));
        self.up = false;
        self.beginning = None;
        self.observer = None;
        self.requests.clear();
        for slot in self.shards.values_mut() {
            slot.live = None;
            ctx.tally.lost_records += u64::from(slot.disk.crash(&mut ctx.random));
            if ctx.settings.broken == Broken::LosesDisks && self.id == ctx.settings.nodes[0] {
                slot.disk = Disk::default();
            }
        }
        ctx.tally.crashes += 1;
    }

    fn tick(&mut self, ctx: &mut Context) -> Result<(), String> {
        self.after(TICK_MICROS * 1000 / self.clock_rate, HostEvent::Tick, ctx);
        let now = self.clock(ctx.now);
        let shards: Vec<Shard> = self.shards.keys().copied().collect();
        for shard in shards {
            if let Some(live) = self.live(shard) {
                live.replica.tick(now);
                self.drive(shard, ctx)?;
            }
        }
        Ok(())
    }

    /// Receives a message from a peer. `chunks` is the snapshot that it announces.
    fn receive(
        &mut self,
        shard: Shard,
        bytes: &[u8],
        chunks: Option<Vec<Vec<u8>>>,
        ctx: &mut Context,
    ) -> Result<(), String> {
        let message = Incoming::decode(bytes).map_err(|error| error.to_string())?;
        if self.beginning.as_mut().is_some_and(|beginning| !beginning.admits(&message)) {
            return Ok(());
        }
        if self.retired.get(&shard).is_some_and(|retired| retired.precludes(&message)) {
            return Ok(());
        }
        if self.live(shard).is_none() {
            // The shard was split off while this node was away, or the node is a new member.
            self.open(shard, ctx)?;
        }
        let Some(chunks) = chunks else {
            return self.step(shard, message, None, ctx);
        };
        let Ok(state) = restore(&chunks) else {
            ctx.tally.snapshots_garbled += 1;
            ctx.deliver(1_000, message.from(), HostEvent::Report { shard, peer: self.id, delivered: false });
            return Ok(());
        };
        let delay = ctx.snapshot_delay();
        let early = ctx.settings.broken == Broken::InstallsBeforeSync;
        if early {
            self.step(shard, message.clone(), Some(state), ctx)?;
        }
        self.after(delay, HostEvent::Staged { shard, message: (!early).then_some(message), chunks }, ctx);
        Ok(())
    }

    fn step(
        &mut self,
        shard: Shard,
        message: Incoming,
        state: Option<Catalog>,
        ctx: &mut Context,
    ) -> Result<(), String> {
        let Some(live) = self.live(shard) else { return Ok(()) };
        let stepped = match state {
            Some(state) => live.replica.step_snapshot(message, state),
            None => live.replica.step(message),
        };
        match stepped {
            Ok(()) => self.drive(shard, ctx),
            Err(error @ (StepError::LostLog { .. } | StepError::BeyondTheLog { .. })) => {
                Err(error.to_string())
            }
            Err(StepError::Misdelivered { .. } | StepError::Refused(_)) => Ok(()),
        }
    }

    /// Tells the node that entry `through` removed it. Returns whether it gave up its replica.
    pub(crate) fn retire(&mut self, shard: Shard, through: u64, ctx: &mut Context) -> bool {
        let id = self.id;
        let Some(live) = self.live(shard) else { return false };
        let group = live.replica.group();
        let Ok(retired) = group.give_up(through) else { return false };
        ctx.note(|| format!("node {id} shard {}: gives up {:?}", shard.0, group.status()));
        self.retired.insert(shard, retired);
        self.requests.retain(|_, request| request.shard != shard);
        self.shards.remove(&shard);
        ctx.forget(id, shard);
        true
    }

    /// Handles a request from a client.
    fn serve(&mut self, request: Request, ctx: &mut Context) -> Result<(), String> {
        let now = self.clock(ctx.now);
        self.next_request += 1;
        let (id, shard) = (self.next_request, request.shard);
        let stale = ctx.settings.broken == Broken::StaleReads;
        let Some(live) = self.live(shard) else {
            ctx.answer(&request, Answer::Again(None));
            return Ok(());
        };
        let refused = match &request.body {
            Body::Write(command) => {
                live.replica.propose(RequestId(id), command.clone(), now).err().map(|error| match error {
                    ProposeError::NotLeader { leader } => Answer::Again(leader),
                    _ => Answer::Again(None),
                })
            }
            Body::Read(key) if stale => Some(read(live.replica.state(), *key)),
            Body::Read(_) => live.replica.read(ReadId(id)).err().map(|_| Answer::Again(None)),
        };
        match refused {
            Some(answer) => ctx.answer(&request, answer),
            None => drop(self.requests.insert(id, request)),
        }
        self.drive(shard, ctx)
    }

    /// Completes a sync of the first `batches` batches.
    fn synced(&mut self, shard: Shard, batches: usize, ctx: &mut Context) -> Result<(), String> {
        let Some(slot) = self.shards.get_mut(&shard) else { return Ok(()) };
        slot.disk.sync(batches).map_err(|error| error.to_string())?;
        let Some(live) = &mut slot.live else { return Ok(()) };
        live.syncing = false;
        while live.unsynced.front().is_some_and(|(_, end)| *end <= batches)
            && let Some((unsynced, _)) = live.unsynced.pop_front()
        {
            let before = live.replica.state().position();
            ctx.invariants[shard.0].check_records(&live.replica, unsynced.records())?;
            let send = live.replica.persisted(unsynced);
            ctx.tally.snapshots_installed += u64::from(live.replica.state().position() != before);
            send_all(self.id, shard, &slot.disk, live, send, ctx);
        }
        self.drive(shard, ctx)
    }

    /// Polls the replica until it has no more output.
    pub(crate) fn drive(&mut self, shard: Shard, ctx: &mut Context) -> Result<(), String> {
        loop {
            let Some(live) = self.live(shard) else { return Ok(()) };
            let output = live.replica.poll().map_err(|error| error.to_string())?;
            ctx.check(shard, &live.replica, &mut live.seen)?;
            if output.is_empty() {
                return self.begin_sync(shard, ctx);
            }
            self.obey(shard, output, ctx)?;
        }
    }

    fn obey(&mut self, shard: Shard, output: Output, ctx: &mut Context) -> Result<(), String> {
        let id = self.id;
        for begin in &output.split {
            ctx.tally.splits += 1;
            // The new shard must be durable before a snapshot of this shard.
            if !self.shards.contains_key(&shard.next()) && !self.retired.contains_key(&shard.next()) {
                self.create(shard.next(), begin);
                self.open(shard.next(), ctx)?;
            }
        }
        let Some(slot) = self.shards.get_mut(&shard) else { return Ok(()) };
        let Some(live) = &mut slot.live else { return Ok(()) };
        send_all(id, shard, &slot.disk, live, output.send, ctx);
        if let Some(unsynced) = output.persist {
            for record in unsynced.records() {
                ctx.note(|| format!("node {id} shard {}: writes {record}", shard.0));
            }
            persist(id, shard, slot, unsynced, ctx)?;
        }
        if let Some(snapshot) = output.snapshot {
            let Some(live) = self.live(shard) else { return Ok(()) };
            let position = live.replica.state().position();
            ctx.tally.snapshots_taken += 1;
            if ctx.settings.broken == Broken::SnapshotsBeforeSync {
                live.replica.snapshot_taken(position);
            }
            let delay = ctx.snapshot_delay();
            let chunks = snapshot.collect();
            self.after(delay, HostEvent::SnapshotDurable { shard, position, chunks }, ctx);
        }
        for (request, reply) in output.replies {
            self.answer(request.0, Answer::Reply(reply), ctx);
        }
        let abandoned = output.abandoned.iter().map(|request| request.0);
        for request in abandoned.chain(output.failed_reads.iter().map(|read| read.0)) {
            self.answer(request, Answer::Again(None), ctx);
        }
        for ReadId(request) in output.reads {
            let key = self.requests.get(&request).and_then(|request| request.body.key());
            let state = self.live(shard).map(|live| live.replica.state());
            if let Some(answer) = key.zip(state).map(|(key, state)| read(state, key)) {
                self.answer(request, answer, ctx);
            }
        }
        Ok(())
    }

    fn answer(&mut self, request: u64, answer: Answer, ctx: &mut Context) {
        if let Some(request) = self.requests.remove(&request) {
            ctx.answer(&request, answer);
        }
    }

    /// Starts a sync of everything that was written so far, unless another one is in progress.
    fn begin_sync(&mut self, shard: Shard, ctx: &mut Context) -> Result<(), String> {
        let Some(live) = self.live(shard) else { return Ok(()) };
        if let Some((_, batches)) = live.unsynced.back().filter(|_| !live.syncing) {
            let batches = *batches;
            live.syncing = true;
            let delay = ctx.min_sync_micros() + ctx.random.below(self.sync_micros as usize) as Micros;
            self.after(delay, HostEvent::Synced { shard, batches }, ctx);
        }
        Ok(())
    }

    pub(crate) fn live(&mut self, shard: Shard) -> Option<&mut Live> {
        self.shards.get_mut(&shard)?.live.as_mut()
    }
}

fn persist(
    id: NodeId,
    shard: Shard,
    slot: &mut Slot,
    unsynced: Unsynced,
    ctx: &mut Context,
) -> Result<(), String> {
    let Some(live) = &mut slot.live else { return Ok(()) };
    let written = |record: &Record| match (ctx.settings.broken, record) {
        (Broken::ForgetsVotes, Record::HardState(_)) => None,
        (Broken::ForgetsCommits, Record::HardState(state)) => {
            Some(Record::HardState(HardState { commit: 0, ..*state }))
        }
        _ => Some(record.clone()),
    };
    let records: Vec<Record> = unsynced.records().iter().filter_map(written).collect();
    let end = slot.disk.write(records);
    let nothing = unsynced.records().is_empty() || !unsynced.must_sync();
    let at_once = nothing && live.unsynced.is_empty();
    if at_once || ctx.settings.broken == Broken::PromisesBeforeSync {
        ctx.invariants[shard.0].check_records(&live.replica, unsynced.records())?;
        let send = live.replica.persisted(unsynced);
        send_all(id, shard, &slot.disk, live, send, ctx);
    } else {
        live.unsynced.push_back((unsynced, end));
    }
    Ok(())
}

fn send_all(
    id: NodeId,
    shard: Shard,
    disk: &Disk,
    live: &mut Live,
    messages: Vec<Outgoing>,
    ctx: &mut Context,
) {
    for message in messages {
        let chunks = message.snapshot.map(|position| disk.snapshot(position).cloned());
        match chunks {
            // A newer snapshot has replaced it.
            Some(None) => live.replica.report_snapshot(message.to, false),
            Some(Some(chunks)) => ctx.send(id, shard, message, Some(chunks)),
            None => ctx.send(id, shard, message, None),
        }
    }
}

pub(crate) fn restore(
    chunks: &[Vec<u8>],
) -> Result<Catalog, naming_directory::catalog::snapshot::SnapshotError> {
    let mut restore = Restore::new(HISTORY_BYTES);
    chunks.iter().try_for_each(|chunk| restore.push(chunk))?;
    restore.finish()
}

/// A command without a session or a time.
pub(crate) fn command(action: proto::command::Action) -> proto::Command {
    proto::Command { action: Some(action), ..proto::Command::default() }
}
