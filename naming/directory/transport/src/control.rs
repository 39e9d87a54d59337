//! Serves the requests with which balancers and operators control a replica: its status, its members and its leader. No I/O.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use naming::NodeId;
use naming_directory::ShardId;
use naming_directory::group::{ChangeError, MemberChange, Role, TransferError};
use naming_directory::replica::Replica;

use crate::wire::member_change::Kind;
use crate::wire::{self, Failure, FailureKind};

/// Returns the status of a replica, or `None` for an empty replica, which does not know its shard yet.
pub fn describe(shard: ShardId, replica: &Replica) -> Option<wire::Shard> {
    if replica.is_empty() {
        return None;
    }
    let status = replica.group().status();
    let state = replica.state();
    let numbers = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.get()).collect();
    let progress = status.progress.iter().map(|progress| wire::Progress {
        node: progress.node.get(),
        matched: progress.matched,
        active: progress.active,
        snapshot: progress.snapshot,
    });
    let fill = |(table, items, capacity): (&str, usize, usize)| wire::Fill {
        table: table.to_owned(),
        items: items as u64,
        capacity: capacity as u64,
    };
    Some(wire::Shard {
        shard: shard.0,
        from: state.range().from().as_bytes().to_vec().into(),
        until: state.range().until().map(|until| until.as_bytes().to_vec().into()),
        voters: numbers(&status.members.voters),
        learners: numbers(&status.members.learners),
        outgoing: numbers(&status.members.outgoing),
        leader: status.leader.map_or(0, NodeId::get),
        term: status.term,
        committed: status.committed,
        applied: state.position().index,
        last: status.last_index,
        log_bytes: status.log_bytes as u64,
        progress: progress.collect(),
        tables: state.tables().map(fill).collect(),
        checksum: HEXLOWER.encode(&state.checksum().to_bytes()),
        leads: status.role == Role::Leader,
        failure: String::new(),
        names: state.names() as u64,
        version: state.version(),
        registrations: Vec::new(),
    })
}

/// Proposes a requested change of members.
///
/// # Errors
/// If the request is invalid or outdated, or if the group refuses the change.
pub fn change_members(replica: &mut Replica, change: &wire::ChangeMembers) -> Result<(), Failure> {
    let Some(changes) = changes_of(change) else {
        return Err(Failure::new(FailureKind::Refused, "invalid change of members"));
    };
    if !votes_exactly(replica, &change.voters) {
        return Err(Failure::new(FailureKind::Refused, "the voters have changed"));
    }
    replica.change_members(&changes).map(drop).map_err(change_failure)
}

/// Begins a transfer of the leadership.
///
/// # Errors
/// If the replica does not lead, or if the request names no voter.
pub fn transfer_leader(replica: &mut Replica, transfer: wire::TransferLeader) -> Result<(), Failure> {
    let Some(to) = NodeId::new(transfer.to) else {
        return Err(Failure::new(FailureKind::Refused, "invalid node for the leadership"));
    };
    replica.transfer_leader(to).map_err(transfer_failure)
}

/// Whether these are the group's voters. An empty list matches any voters.
fn votes_exactly(replica: &Replica, voters: &[u64]) -> bool {
    let members = replica.group().members();
    voters.is_empty() || members.voters.iter().map(|voter| voter.get()).eq(voters.iter().copied())
}

fn changes_of(change: &wire::ChangeMembers) -> Option<Vec<MemberChange>> {
    let changes = change.changes.iter().map(|change| {
        let node = NodeId::new(change.node)?;
        match change.kind() {
            Kind::Unspecified => None,
            Kind::AddLearner => Some(MemberChange::AddLearner(node)),
            Kind::AddVoter => Some(MemberChange::AddVoter(node)),
            Kind::Remove => Some(MemberChange::Remove(node)),
        }
    });
    changes.collect()
}

fn change_failure(error: ChangeError) -> Failure {
    match error {
        ChangeError::NotLeader { leader } => Failure::not_leader(leader, error),
        ChangeError::Busy | ChangeError::Overloaded => Failure::new(FailureKind::Busy, error),
        _ => Failure::new(FailureKind::Refused, error),
    }
}

fn transfer_failure(error: TransferError) -> Failure {
    match error {
        TransferError::NotLeader { leader } => Failure::not_leader(leader, error),
        TransferError::NotAVoter(_) => Failure::new(FailureKind::Refused, error),
    }
}
