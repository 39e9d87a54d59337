//! What each command does, and what it must not.

use std::assert_matches;

use naming::{Name, NodeId};
use prost::Message;

use super::capacity::{MAX_BATCH, SESSION_MS};
use super::*;
use crate::proto::command::Action;
use crate::proto::refused::Reason;
use crate::proto::reply::Outcome;

/// A shard and the log it applied.
pub(super) struct Shard {
    pub(super) state: Catalog,
    pub(super) log: Vec<Bytes>,
    pub(super) events: Vec<Event>,
    now: u64,
}

impl Shard {
    pub(super) fn new() -> Self {
        Self::of(Catalog::new(NameRange::all(), Position::default(), 1 << 20))
    }

    pub(super) fn of(state: Catalog) -> Self {
        Self { state, log: Vec::new(), events: Vec::new(), now: 0 }
    }

    pub(super) fn apply(&mut self, command: &proto::Command) -> Applied {
        let data = Bytes::from(command.encode_to_vec());
        let index = self.state.position().index + 1;
        self.log.push(data.clone());
        let applied = self.state.apply(Position::new(1, index), data).unwrap();
        self.events.extend(applied.changes.events.iter().cloned());
        applied
    }

    pub(super) fn run(&mut self, action: Action) -> Outcome {
        let command = proto::Command { session: None, time_ms: self.now, action: Some(action) };
        self.apply(&command).reply.outcome.unwrap()
    }

    pub(super) fn refused(&mut self, action: Action) -> Reason {
        reason(self.run(action))
    }

    pub(super) fn pass(&mut self, milliseconds: u64) {
        self.now += milliseconds;
        self.run(Action::PassTime(proto::PassTime {}));
    }

    fn in_session(&mut self, client: u64, sequence: u64, action: Action) -> proto::Reply {
        let session = Some(proto::Session { client, sequence });
        self.apply(&proto::Command { session, time_ms: self.now, action: Some(action) }).reply
    }

    fn open(&mut self) -> u64 {
        match self.run(Action::OpenSession(proto::OpenSession {})) {
            Outcome::SessionOpened(opened) => opened.client,
            outcome => panic!("{outcome:?}"),
        }
    }
}

fn reason(outcome: Outcome) -> Reason {
    match outcome {
        Outcome::Refused(refused) => refused.reason.unwrap(),
        outcome => panic!("not refused: {outcome:?}"),
    }
}

pub(crate) fn name(text: &str) -> Name {
    text.parse().unwrap()
}

pub(super) fn bytes(text: &str) -> Bytes {
    name(text).as_bytes().to_vec().into()
}

fn id(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

pub(crate) fn register(node: u64, incarnation: u64) -> Action {
    Action::RegisterNode(proto::RegisterNode {
        node,
        rack: "r1".to_owned(),
        addresses: vec!["10.0.0.1:6363".to_owned()],
        incarnation,
        lease_ms: 1000,
    })
}

pub(crate) fn publish(node: u64, epoch: u64, names: &[&str]) -> Action {
    let copy = |text: &&str| proto::Copy { name: bytes(text), digest: vec![7; 32].into(), length: 5 };
    Action::Publish(proto::Publish { node, epoch, copies: names.iter().map(copy).collect() })
}

pub(super) fn withdraw(node: u64, names: &[&str]) -> Action {
    Action::Withdraw(proto::Withdraw { node, names: names.iter().map(|text| bytes(text)).collect() })
}

pub(super) fn retire(node: u64, epoch: u64) -> Action {
    Action::RetireHolder(proto::RetireHolder { node, epoch })
}

pub(crate) fn split(at: &str) -> Action {
    Action::Split(proto::Split { at: bytes(at) })
}

const DONE: Outcome = Outcome::Done(proto::Done {});

#[test]
fn a_node_has_an_epoch_for_each_start() {
    let mut shard = Shard::new();
    assert_eq!(shard.run(register(7, 1)), Outcome::Registered(proto::Registered { epoch: 1 }));
    // Once more, in the same life.
    assert_eq!(shard.run(register(7, 1)), Outcome::Registered(proto::Registered { epoch: 1 }));
    assert_eq!(shard.run(register(7, 2)), Outcome::Registered(proto::Registered { epoch: 3 }));
    assert_eq!(shard.state.live_nodes().next().unwrap().location.rack.as_str(), "r1");
    assert_eq!(shard.run(Action::RemoveNode(proto::RemoveNode { node: 7 })), DONE);
    assert_eq!(shard.state.names(), 0);
    assert_eq!(shard.run(register(7, 3)), Outcome::Registered(proto::Registered { epoch: 5 }));
}

#[test]
fn a_node_that_does_not_renew_is_down() {
    let mut shard = Shard::new();
    shard.run(register(7, 1));
    shard.run(register(8, 1));
    let renew = |node, epoch| {
        let nodes = vec![proto::NodeEpoch { node, epoch }, proto::NodeEpoch { node: 9, epoch: 1 }];
        Action::RenewNodes(proto::RenewNodes { nodes, lease_ms: 1000 })
    };
    shard.pass(600);
    assert_eq!(shard.run(renew(7, 1)), Outcome::Renewed(proto::Renewed { stale: vec![9] }));
    assert_eq!(shard.run(renew(8, 1)), Outcome::Renewed(proto::Renewed { stale: vec![8, 9] }));
    shard.events.clear();
    shard.pass(600);
    let down = |node, epoch| Event {
        name: naming::space::node(id(node)),
        change: Change::NodeDown { node: id(node), epoch, down_ms: 0 },
    };
    assert_eq!(shard.events, [down(8, 2)]);
    shard.pass(400);
    assert_eq!(shard.events, [down(8, 2), down(7, 1)]);
    // It was only slow.
    assert_eq!(shard.run(renew(7, 1)), Outcome::Renewed(proto::Renewed { stale: vec![9] }));
    assert_matches!(shard.events.last().unwrap().change, Change::NodeUp { epoch: 1, .. });
    assert_eq!(shard.state.live_nodes().map(|node| node.location.node).collect::<Vec<_>>(), [id(7)]);
}

#[test]
fn copies_are_published_and_withdrawn() {
    let mut shard = Shard::new();
    let added = |outcome| match outcome {
        Outcome::Published(published) => (published.added, published.refused),
        outcome => panic!("{outcome:?}"),
    };
    assert_eq!(added(shard.run(publish(1, 1, &["/x/1", "/x/2"]))), (2, 0));
    assert_eq!(added(shard.run(publish(2, 1, &["/x/2", "/x/3"]))), (2, 0));
    assert_eq!(added(shard.run(publish(1, 1, &["/x/1"]))), (0, 0));
    let holders =
        |shard: &Shard, text: &str| shard.state.copies(name(text).as_name()).map(|copies| copies.holders);
    assert_eq!(holders(&shard, "/x/2"), Some(vec![id(1), id(2)]));
    let removed = Outcome::Withdrawn(proto::Withdrawn { removed: 1 });
    assert_eq!(shard.run(withdraw(1, &["/x/2", "/x/3"])), removed);
    assert_eq!(holders(&shard, "/x/2"), Some(vec![id(2)]));
    assert_eq!(shard.run(withdraw(2, &["/x/2"])), removed);
    assert_eq!(holders(&shard, "/x/2"), None);
    let listed: Vec<Name> =
        shard.state.names_with_copies(name("/x").as_name(), None).map(|(name, _)| name).collect();
    assert_eq!(listed, [name("/x/1"), name("/x/3")]);
}

#[test]
fn a_name_stands_for_one_content() {
    let mut shard = Shard::new();
    shard.run(publish(1, 1, &["/x/1", "/x/2"]));
    let Action::Publish(mut other) = publish(2, 1, &["/x/1", "/x/2", "/x/3"]) else { unreachable!() };
    other.copies[1].digest = vec![8; 32].into();
    let Outcome::Published(published) = shard.run(Action::Publish(other)) else { unreachable!() };
    let refusal = proto::RefusedCopy { place: 1, reason: proto::CopyRefusal::OtherContent.into() };
    assert_eq!((published.added, published.refused, published.refusals), (2, 1, vec![refusal]));
    let many: Vec<Outcome> = (2..70).map(|node| shard.run(publish(node, 1, &["/y"]))).collect();
    let Some(Outcome::Published(last)) = many.last() else { unreachable!() };
    assert_eq!(last.refusals[0].reason(), proto::CopyRefusal::EnoughCopies);
    assert_eq!(shard.state.copies(name("/y").as_name()).unwrap().holders.len(), capacity::COPIES_OF_A_NAME);
}

#[test]
fn a_retired_holder_is_gone_at_once_and_stays_away() {
    let mut shard = Shard::new();
    shard.run(publish(1, 5, &["/x/1", "/x/2"]));
    shard.run(publish(2, 5, &["/x/2"]));
    shard.events.clear();
    assert_eq!(shard.run(retire(1, 5)), DONE);
    assert_eq!(shard.events, [Event { name: Name::root(), change: Change::HolderRetired { node: id(1) } }]);
    assert_eq!(shard.state.copies(name("/x/1").as_name()), None);
    assert_eq!(shard.state.copies(name("/x/2").as_name()).unwrap().holders, [id(2)]);
    // What was under way when it was retired.
    assert_eq!(shard.refused(publish(1, 5, &["/x/1"])), Reason::StaleEpoch(proto::StaleEpoch { epoch: 6 }));
    shard.run(publish(1, 6, &["/x/1"]));
    assert_eq!(shard.state.copies(name("/x/1").as_name()).unwrap().holders, [id(1)]);
    assert_eq!(
        shard.state.tables().find(|table| table.0 == "slots").unwrap().1,
        2,
        "the retired slot is purged"
    );
}

#[test]
fn a_retry_is_answered_and_not_executed() {
    let mut shard = Shard::new();
    let client = shard.open();
    let first = shard.in_session(client, 1, publish(1, 1, &["/a"]));
    shard.run(withdraw(1, &["/a"]));
    assert_eq!(shard.in_session(client, 1, publish(1, 1, &["/a"])), first);
    assert_eq!(shard.state.copies(name("/a").as_name()), None);
    shard.in_session(client, 3, publish(1, 1, &["/a"]));
    let refused = |reply: proto::Reply| reason(reply.outcome.unwrap());
    let passed = Reason::SequencePassed(proto::SequencePassed { last: 3 });
    assert_eq!(refused(shard.in_session(client, 1, publish(1, 1, &["/a"]))), passed);
    assert_eq!(refused(shard.in_session(client, 0, publish(1, 1, &["/a"]))), passed);
    let close = Action::CloseSession(proto::CloseSession {});
    assert_eq!(shard.in_session(client, 4, close).outcome, Some(DONE));
    let unknown = Reason::SessionUnknown(proto::SessionUnknown {});
    assert_eq!(refused(shard.in_session(client, 5, publish(1, 1, &["/a"]))), unknown);
}

#[test]
fn a_silent_session_expires_and_its_commands_are_not_executed() {
    let mut shard = Shard::new();
    let (silent, busy) = (shard.open(), shard.open());
    assert_ne!(silent, busy);
    shard.in_session(silent, 1, publish(1, 1, &["/a"]));
    shard.pass(SESSION_MS);
    shard.in_session(busy, 1, publish(1, 1, &["/b"]));
    assert_eq!(shard.state.sessions.table.len(), 2);
    shard.pass(1);
    assert_eq!(shard.state.sessions.table.len(), 1);
    assert_matches!(shard.in_session(silent, 1, publish(1, 1, &["/a"])).outcome, Some(Outcome::Refused(_)));
}

#[test]
fn time_does_not_go_back() {
    let mut shard = Shard::new();
    shard.pass(500);
    shard.now = 200;
    shard.pass(0);
    assert_eq!(shard.state.time(), ReplicatedTime(500));
}

#[test]
fn what_is_not_understood_has_a_reply_and_changes_nothing() {
    let mut shard = Shard::new();
    let client = shard.open();
    let action = |shard: &mut Shard, data: &[u8]| {
        let index = shard.state.position().index + 1;
        let applied = shard.state.apply(Position::new(1, index), Bytes::copy_from_slice(data)).unwrap();
        reason(applied.reply.outcome.unwrap())
    };
    let before = shard.state.sessions.table.checksum();
    // Field 4000, a message: an action of a later release, in a session.
    let session =
        proto::Command { session: Some(proto::Session { client, sequence: 1 }), ..Default::default() };
    let mut later = session.encode_to_vec();
    later.extend([0x82, 0xfa, 0x01, 0x01, 0x00]);
    assert_eq!(action(&mut shard, &later), Reason::Unsupported(proto::Unsupported { version: 1 }));
    assert_eq!(action(&mut shard, b""), Reason::Unsupported(proto::Unsupported { version: 1 }));
    assert_matches!(action(&mut shard, b"\xff\xff"), Reason::Malformed(_));
    assert_matches!(action(&mut shard, &vec![0; capacity::MAX_COMMAND_LEN + 1]), Reason::Malformed(_));
    // The session still expects its first command.
    assert_eq!(shard.state.sessions.table.checksum(), before);
    assert_matches!(shard.in_session(client, 1, publish(1, 1, &["/a"])).outcome, Some(Outcome::Published(_)));
}

#[test]
fn malformed_commands() {
    let mut shard = Shard::new();
    let mut cases = vec![
        register(0, 1),
        publish(1, 1, &[]),
        publish(1, 1, &["/b", "/a"]),
        publish(1, 1, &["/a", "/a"]),
        withdraw(1, &["/b", "/a"]),
        Action::Publish(proto::Publish { node: 1, epoch: 1, copies: vec![proto::Copy::default(); 1] }),
        Action::Withdraw(proto::Withdraw { node: 1, names: vec![bytes("/a"); MAX_BATCH + 1] }),
        Action::Split(proto::Split { at: Bytes::from_static(b"\x00") }),
        Action::CloseSession(proto::CloseSession {}),
    ];
    for (rack, address, lease_ms) in [("", "1.1.1.1:1", 1), ("r", "1.1.1.1", 1), ("r", "1.1.1.1:1", 0)] {
        let (rack, addresses) = (rack.to_owned(), vec![address.to_owned()]);
        cases.push(Action::RegisterNode(proto::RegisterNode {
            node: 1,
            rack,
            addresses,
            incarnation: 1,
            lease_ms,
        }));
    }
    let before = shard.state.nodes.table.checksum();
    for case in cases {
        let shown = format!("{case:?}");
        assert_matches!(shard.refused(case), Reason::Malformed(_), "{shown}");
    }
    assert_eq!(shard.state.nodes.table.checksum(), before);
}

#[test]
fn a_later_version_stops_an_earlier_release() {
    let mut shard = Shard::new();
    let raise = |version| proto::Command {
        action: Some(Action::RaiseVersion(proto::RaiseVersion { version })),
        ..Default::default()
    };
    assert_eq!(shard.apply(&raise(VERSION)).reply.outcome, Some(DONE));
    let before = (shard.state.position(), shard.state.checksum());
    let next = Position::new(1, 2);
    let error = shard.state.apply(next, raise(VERSION + 1).encode_to_vec().into()).unwrap_err();
    assert_eq!(error, ApplyError::TooNew { at: next, version: VERSION + 1 });
    assert_eq!((shard.state.position(), shard.state.checksum()), before);
}

#[test]
fn a_full_table_refuses_what_is_new() {
    let mut shard = Shard::new();
    for _ in 0..capacity::SESSIONS {
        shard.state.sessions.open(ReplicatedTime(0)).unwrap();
    }
    let full = proto::Full { table: "sessions".to_owned(), capacity: capacity::SESSIONS as u64 };
    assert_eq!(shard.refused(Action::OpenSession(proto::OpenSession {})), Reason::Full(full));
    assert_eq!(shard.state.sessions.table.admit(&1), Ok(()), "an item that is there may change");
}

#[test]
fn a_split_divides_everything_and_each_half_refuses_the_other() {
    let mut shard = Shard::new();
    let client = shard.open();
    for (at, node) in [("/a", 1), ("/m", 2), ("/z", 3)] {
        shard.run(publish(node, 1, &[&format!("{at}/1"), &format!("{at}/2")]));
    }
    shard.run(register(9, 1));
    let executed = shard.in_session(client, 1, publish(1, 1, &["/z"]));
    assert_matches!(shard.refused(split("/")), Reason::WrongShard(_));
    let command = proto::Command { action: Some(split("/m")), ..Default::default() };
    let applied = shard.apply(&command);
    let right = *applied.split.unwrap();
    assert_eq!(
        (shard.state.range().to_string(), right.range().to_string()),
        ("[/, /m)".into(), "[/m, end)".into())
    );
    let count = |state: &Catalog| state.names_with_copies(NameRef::default(), None).count();
    assert_eq!((count(&shard.state), count(&right)), (2, 5));
    // Components of four bytes stand behind those of one.
    assert_eq!((shard.state.live_nodes().count(), right.live_nodes().count()), (0, 1));
    assert_eq!(shard.events.last().unwrap().change, Change::Split);
    let wrong = Reason::WrongShard(proto::WrongShard { from: Bytes::new(), until: Some(bytes("/m")) });
    assert_eq!(shard.refused(publish(1, 1, &["/z"])), wrong);
    assert_eq!(shard.refused(publish(1, 1, &["/a/3", "/m/3"])), wrong);
    let mut right = Shard::of(right);
    assert_matches!(right.refused(publish(1, 1, &["/a"])), Reason::WrongShard(_));
    // What was executed before the split is known to both.
    assert_eq!(right.in_session(client, 1, publish(1, 1, &["/z"])), executed);
    assert_eq!(right.state.copies(name("/m/1").as_name()).unwrap().holders, [id(2)]);
}

/// Where the shard is split, and how many names stand before.
fn divided(shard: &Shard) -> Option<(String, usize)> {
    let middle = shard.state.middle()?;
    let mut left = shard.state.clone();
    left.split(middle.as_name()).unwrap();
    Some((middle.to_string(), left.names()))
}

#[test]
fn a_shard_is_divided_in_its_middle_and_no_block_of_it() {
    let mut shard = Shard::new();
    assert_eq!(divided(&shard), None);
    shard.run(publish(1, 1, &["/a/1"]));
    assert_eq!((divided(&shard), shard.state.names()), (None, 1));
    shard.run(publish(1, 1, &["/a/2"]));
    for block in 10..22 {
        let chunks: Vec<String> = (0..5).map(|chunk| format!("/h/{block}/v=1/seg={chunk}")).collect();
        shard.run(publish(1, 1, &chunks.iter().map(String::as_str).collect::<Vec<_>>()));
    }
    // 31 of 62 stand before the fifth chunk of the block.
    assert_eq!(divided(&shard), Some(("/h/15".to_owned(), 27)));
    // Half as many again behind them: what is under a prefix stays together if that is not more than a quarter.
    (100..130).for_each(|number| drop(shard.run(publish(1, 1, &[&format!("/zz/{number}")]))));
    assert_eq!(divided(&shard), Some(("/h/18".to_owned(), 42)));
}

#[test]
fn nodes_are_not_divided() {
    let mut shard = Shard::new();
    (1..=20).for_each(|node| drop(shard.run(register(node, 1))));
    assert_eq!(divided(&shard), None);
    shard.run(publish(1, 1, &["/stream/clicks"]));
    assert_eq!(divided(&shard), Some(("/stream".to_owned(), 20)));
    (10..20).for_each(|number| drop(shard.run(publish(1, 1, &[&format!("/b/{number}")]))));
    assert_eq!(divided(&shard), Some(("/node".to_owned(), 10)));
}

#[test]
fn a_large_shard_is_divided_by_runs_of_names() {
    let mut shard = Shard::new();
    let names: Vec<String> = (0..20_000).map(|number| format!("/h/{number:05}/v=1/seg=0")).collect();
    for batch in names.chunks(MAX_BATCH) {
        shard.run(publish(1, 1, &batch.iter().map(String::as_str).collect::<Vec<_>>()));
    }
    let (at, before) = divided(&shard).unwrap();
    assert!((9_800..=10_200).contains(&before) && at.len() == "/h/00000".len(), "{at}: {before}");
}
