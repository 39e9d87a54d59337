//! Decodes and checks commands. Afterwards only rules that depend on the state can fail.

use naming::{NameRef, NodeId};
use prost::Message;
use prost::bytes::Bytes;

use super::capacity::{MAX_BATCH, MAX_COMMAND_LEN, MAX_LEASE_MS};
use super::copies::Publish;
use super::nodes::Register;
use super::records;
use super::refusal::{self, Reason};
use crate::proto;
use crate::proto::command::Action as Wire;

pub(super) enum Action<'a> {
    OpenSession,
    CloseSession,
    RegisterNode(Register<'a>),
    RenewNodes { nodes: Vec<(NodeId, u64)>, lease_ms: u64 },
    RemoveNode(NodeId),
    Publish(Publish<'a>),
    Withdraw { node: NodeId, names: Vec<NameRef<'a>> },
    RetireHolder(Claim),
    Split(NameRef<'a>),
    RaiseVersion(u32),
    PassTime,
    PutRecord { expected_version: u64, record: &'a proto::Record },
}

/// A node with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) node: NodeId,
    pub(super) epoch: u64,
}

/// Decodes a message.
pub(super) fn decode(data: Bytes) -> Result<proto::Command, Reason> {
    if data.len() > MAX_COMMAND_LEN {
        return Err(refusal::malformed(format!("the command exceeds {MAX_COMMAND_LEN} bytes")));
    }
    proto::Command::decode(data).map_err(|_| refusal::malformed("invalid command"))
}

/// Checks a message. `version` is the version of the state, which may not support newer actions yet.
pub(super) fn parse(message: &proto::Command, version: u32) -> Result<Action<'_>, Reason> {
    let unsupported = || Reason::Unsupported(proto::Unsupported { version });
    Ok(match message.action.as_ref().ok_or_else(unsupported)? {
        Wire::OpenSession(_) if message.session.is_some() => {
            return Err(refusal::malformed("a session cannot open a session"));
        }
        Wire::CloseSession(_) if message.session.is_none() => {
            return Err(refusal::malformed("only the session itself can close it"));
        }
        Wire::OpenSession(_) => Action::OpenSession,
        Wire::CloseSession(_) => Action::CloseSession,
        Wire::RegisterNode(wire) => Action::RegisterNode(Register::parse(wire)?),
        Wire::RenewNodes(wire) => renew_nodes(wire)?,
        Wire::RemoveNode(wire) => Action::RemoveNode(node(wire.node)?),
        Wire::Publish(wire) => Action::Publish(Publish::parse(wire)?),
        Wire::Withdraw(wire) => withdraw(wire)?,
        Wire::RetireHolder(wire) => Action::RetireHolder(claim(wire.node, wire.epoch)?),
        Wire::Split(wire) => Action::Split(name(&wire.at)?),
        Wire::RaiseVersion(wire) => Action::RaiseVersion(wire.version),
        Wire::PassTime(_) => Action::PassTime,
        Wire::PutRecord(_) if version < records::SINCE_VERSION => return Err(unsupported()),
        Wire::PutRecord(wire) => {
            Action::PutRecord { expected_version: wire.expected_version, record: records::parse(wire)? }
        }
    })
}

fn renew_nodes(wire: &proto::RenewNodes) -> Result<Action<'_>, Reason> {
    check_batch(wire.nodes.len())?;
    let nodes =
        wire.nodes.iter().map(|entry| Ok((node(entry.node)?, entry.epoch))).collect::<Result<_, _>>()?;
    Ok(Action::RenewNodes { nodes, lease_ms: lease(wire.lease_ms)? })
}

fn withdraw(wire: &proto::Withdraw) -> Result<Action<'_>, Reason> {
    check_batch(wire.names.len())?;
    let names: Vec<NameRef<'_>> = wire.names.iter().map(|bytes| name(bytes)).collect::<Result<_, _>>()?;
    check_order(names.iter().copied())?;
    Ok(Action::Withdraw { node: node(wire.node)?, names })
}

pub(super) fn check_batch(len: usize) -> Result<(), Reason> {
    match len {
        1..=MAX_BATCH => Ok(()),
        _ => Err(refusal::malformed(format!("a batch must have 1 to {MAX_BATCH} items"))),
    }
}

pub(super) fn check_order<'a>(names: impl Iterator<Item = NameRef<'a>>) -> Result<(), Reason> {
    if names.is_sorted_by(|one, next| one < next) {
        Ok(())
    } else {
        Err(refusal::malformed("the names of a batch must be in canonical order"))
    }
}

pub(super) fn name(bytes: &[u8]) -> Result<NameRef<'_>, Reason> {
    NameRef::from_bytes(bytes).map_err(|error| refusal::malformed(format!("invalid name: {error}")))
}

pub(super) fn node(number: u64) -> Result<NodeId, Reason> {
    NodeId::new(number).ok_or_else(|| refusal::malformed("0 is not a node"))
}

pub(super) fn claim(number: u64, epoch: u64) -> Result<Claim, Reason> {
    Ok(Claim { node: node(number)?, epoch })
}

pub(super) fn lease(lease_ms: u64) -> Result<u64, Reason> {
    match lease_ms {
        1..=MAX_LEASE_MS => Ok(lease_ms),
        _ => Err(refusal::malformed(format!("a lease must be 1 to {MAX_LEASE_MS} ms long"))),
    }
}
