//! Adds the bridge to the locations of blocks.
//!
//! The bridge stands before the real replicas, which stay: clients go on with them if the bridge fails. It is a host of its own, so that
//! no host counts twice where clients compute locality. A replica on the client's host takes the first place instead.
//!
//! In an erasure-coded group, the bridge stands in front once for each data block that it serves. Clients read the first location of
//! each block. DataNodes, which get the list for a checksum, read the last one.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

use prost::Message as _;

use crate::bypass::Bypass;
use crate::message::{Malformed, change_at, fields, put, put_number};
use crate::proto::{Block, DataNode, DataNodeId, LocatedBlock, LocatedBlocks, Token};
use crate::striping::Striping;

/// The bridge's id among the DataNodes. In an erasure-coded group, the id of the real DataNode follows it.
const UUID: &str = "smartswitch";

/// A block that the bridge serves.
#[derive(Clone, Debug, PartialEq)]
pub struct Served {
    /// The block, with the length that the reader may see. In a snapshot, the replicas may be longer.
    pub block: Block,
    /// Where the block, or its erasure-coded group, begins in its file.
    pub offset: u64,
    /// What allows the client to read the block.
    pub token: Token,
    /// DataNodes with the block, the best first.
    pub replicas: Vec<Replica>,
}

/// The data blocks of an erasure-coded group that the bridge serves.
///
/// A client has one connection for each data block, and tries no other location if that breaks. It reconstructs the block from parity
/// instead. If the bridge fails, all of its connections break at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ErasureCoded {
    /// The first ones, as many as the group has parity blocks. Every client can reconstruct them.
    #[default]
    Recoverable,
    /// All of them. If the bridge fails, a client has to open the group again.
    All,
    /// None of them.
    None,
}

/// A DataNode with a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// Its address for block transfers.
    pub address: SocketAddr,
    /// Its id at the NameNode.
    pub uuid: String,
    /// Its rack as Hadoop names it, such as `/east/r1`. It is empty if the NameNode tells none.
    pub rack: String,
}

/// The bridge, as one client sees it.
pub struct Bridge<'a> {
    /// The address on which it serves blocks.
    pub address: SocketAddr,
    /// The client's host.
    pub client: IpAddr,
    /// The blocks of erasure-coded groups that it serves.
    pub erasure_coded: ErasureCoded,
    /// Returns the reason why a block that could be served is left to the DataNodes.
    pub declines: &'a dyn Fn(&Served) -> Option<Bypass>,
}

/// The blocks of a reply.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The blocks that got the bridge. The last ones may come twice, with different tokens.
    pub served: Vec<Served>,
    /// A reason for each other block, or for a whole group.
    pub bypassed: Vec<Bypass>,
}

/// A location in a changed block: its index in the original, and whether it becomes the bridge.
type Entry = (usize, bool);

impl Bridge<'_> {
    /// Appends a reply of the NameNode with the bridge as the first location of finalized blocks.
    ///
    /// A block with a replica on the client's own host begins with that replica instead.
    ///
    /// # Errors
    /// If the bytes are no such reply.
    pub fn add_to(&self, reply: &[u8], path: &[u32], out: &mut Vec<u8>) -> Result<Outcome, Malformed> {
        let mut outcome = Outcome::default();
        change_at(reply, path, out, &mut |blocks, out| {
            let file = LocatedBlocks::decode(blocks)?;
            let mut changed = Vec::with_capacity(blocks.len() + 256);
            change_at(blocks, &[2], &mut changed, &mut |block, out| {
                self.change(&file, block, &mut outcome, out)
            })?;
            // `last_block` repeats a block, or is one that the client has not asked for.
            let bypassed = outcome.bypassed.len();
            change_at(&changed, &[4], out, &mut |block, out| self.change(&file, block, &mut outcome, out))?;
            outcome.bypassed.truncate(bypassed);
            Ok(())
        })?;
        Ok(outcome)
    }

    /// Appends one `LocatedBlock` of a file.
    fn change(
        &self,
        file: &LocatedBlocks,
        block: &[u8],
        outcome: &mut Outcome,
        out: &mut Vec<u8>,
    ) -> Result<(), Malformed> {
        let located = LocatedBlock::decode(block)?;
        let is_group = file.erasure_coding.is_some() || located.indices.is_some();
        let all = (0..located.locations.len()).map(|index| (index, false));
        if let Some(own) = located.locations.iter().position(|node| self.is_local(node)).filter(|_| !is_group)
        {
            outcome.bypassed.push(Bypass::Local);
            let order = std::iter::once((own, false)).chain(all.filter(|(index, _)| *index != own));
            return self.reorder(block, &located, order, out);
        }
        let is_last = file.last_block.as_ref().is_some_and(|last| last.block.id == located.block.id);
        let blocks = match () {
            () if is_last && !file.is_last_block_complete => Err(Bypass::Written),
            () if located.corrupt => Err(Bypass::Damaged),
            () if is_group => self.data_blocks(file, &located, &mut outcome.bypassed),
            () => replicated(&located).map(|served| vec![(0, served)]),
        };
        let admit = |blocks: Vec<(usize, Served)>| {
            blocks.iter().find_map(|(_, served)| (self.declines)(served)).map_or(Ok(blocks), Err)
        };
        match blocks.and_then(admit) {
            Ok(blocks) if blocks.is_empty() => out.extend_from_slice(block),
            Ok(blocks) => {
                let order = blocks.iter().map(|(index, _)| (*index, true)).chain(all);
                self.reorder(block, &located, order, out)?;
                outcome.served.extend(blocks.into_iter().map(|(_, served)| served));
            }
            Err(reason) => {
                outcome.bypassed.push(reason);
                out.extend_from_slice(block);
            }
        }
        Ok(())
    }

    /// Whether a DataNode is on the client's host, and in service.
    fn is_local(&self, node: &DataNode) -> bool {
        node.id.address.parse() == Ok(self.client) && node.admin_state() == 0
    }

    /// Returns the data blocks of an erasure-coded group that the bridge serves, each with the index of its location. Adds a reason to
    /// `bypassed` for each other one.
    ///
    /// A group that lacks a data block is left alone. For its checksum a DataNode would reconstruct the block from the first locations,
    /// and could get the same block twice.
    fn data_blocks(
        &self,
        file: &LocatedBlocks,
        group: &LocatedBlock,
        bypassed: &mut Vec<Bypass>,
    ) -> Result<Vec<(usize, Served)>, Bypass> {
        let striping = file.erasure_coding.as_ref().and_then(Striping::of).ok_or(Bypass::ErasureCoded)?;
        if [group.indices().len(), group.tokens.len()] != [group.locations.len(); 2] {
            return Err(Bypass::ErasureCoded);
        }
        let limit = match self.erasure_coded {
            ErasureCoded::Recoverable => striping.parity_blocks(group.indices()),
            ErasureCoded::All => usize::MAX,
            ErasureCoded::None => 0,
        };
        let (mut blocks, mut reasons) = (Vec::new(), Vec::new());
        for (index, block) in striping.data_blocks(&group.block) {
            let holds =
                |(at, node)| if group.indices()[at] == index { Some((at, replica(node)?)) } else { None };
            let (at, replica) = group.locations.iter().enumerate().find_map(holds).ok_or(Bypass::Damaged)?;
            if self.is_local(&group.locations[at]) {
                reasons.push(Bypass::Local);
            } else if usize::from(index) >= limit {
                reasons.push(Bypass::ErasureCoded);
            } else {
                let (offset, token, replicas) = (group.offset, group.tokens[at].clone(), vec![replica]);
                blocks.push((at, Served { block, offset, token, replicas }));
            }
        }
        bypassed.append(&mut reasons);
        Ok(blocks)
    }

    /// Appends a `LocatedBlock` with these locations. The lists that belong to the locations follow their order.
    fn reorder(
        &self,
        block: &[u8],
        located: &LocatedBlock,
        order: impl Iterator<Item = Entry>,
        out: &mut Vec<u8>,
    ) -> Result<(), Malformed> {
        let (mut locations, mut tokens) = (Vec::new(), Vec::new());
        for field in fields(block) {
            let field = field?;
            match field.number {
                3 => locations.extend(field.content),
                6..=9 => {}
                10 => tokens.push(field.encoded),
                _ => out.extend_from_slice(field.encoded),
            }
        }
        let (mut is_cached, mut indices) = (Vec::new(), Vec::new());
        for (index, is_bridge) in order {
            let location = locations.get(index).ok_or(Malformed::Short)?;
            if is_bridge {
                put(3, &self.in_place_of(location, located)?, out);
            } else {
                put(3, location, out);
            }
            is_cached
                .extend(located.is_cached.get(index).map(|is_cached| u8::from(*is_cached && !is_bridge)));
            if let Some(kind) = located.storage_types.get(index) {
                put_number(7, (*kind).into(), out);
            }
            if let Some(id) = located.storage_ids.get(index) {
                put(8, if is_bridge { UUID } else { id }.as_bytes(), out);
            }
            indices.extend(located.indices().get(index));
            out.extend_from_slice(tokens.get(index).copied().unwrap_or_default());
        }
        if !is_cached.is_empty() {
            put(6, &is_cached, out);
        }
        if located.indices.is_some() {
            put(9, &indices, out);
        }
        Ok(())
    }

    /// Returns a copy of a location that leads to the bridge. Its host name is its address, unless a replica has that name.
    fn in_place_of(&self, location: &[u8], located: &LocatedBlock) -> Result<Vec<u8>, Malformed> {
        let address = self.address.ip().to_string();
        let host = if located.locations.iter().any(|node| node.id.host == address) { UUID } else { &address };
        // A client avoids a DataNode that has failed. One failed block of a group must not cost it the others.
        let uuid = match located.indices {
            Some(_) => format!("{UUID}-{}", DataNode::decode(location)?.id.uuid),
            None => UUID.to_owned(),
        };
        let mut changed = Vec::with_capacity(location.len() + 16);
        change_at(location, &[1], &mut changed, &mut |id, out| {
            change_address(id, self.address, host, &uuid, out)
        })?;
        Ok(changed)
    }
}

/// Returns the blocks in a reply to `getBlockLocations`. Those that the bridge can serve come once each, in the order of the file.
///
/// # Errors
/// If the bytes are no such reply.
pub fn blocks_of(reply: &[u8], erasure_coded: ErasureCoded) -> Result<Outcome, Malformed> {
    let nobody = SocketAddr::from(([0; 4], 0));
    let bridge = Bridge { address: nobody, client: nobody.ip(), erasure_coded, declines: &|_| None };
    let (mut outcome, mut seen) = (bridge.add_to(reply, &[1], &mut Vec::new())?, HashSet::new());
    outcome.served.retain(|served| seen.insert(served.block.id));
    Ok(outcome)
}

/// Returns a block that is not erasure-coded.
fn replicated(located: &LocatedBlock) -> Result<Served, Bypass> {
    let replicas: Vec<Replica> = located.locations.iter().filter_map(replica).collect();
    if replicas.is_empty() {
        return Err(Bypass::Damaged);
    }
    let (block, token) = (located.block.clone(), located.token.clone());
    Ok(Served { block, offset: located.offset, token, replicas })
}

/// Returns the replica at a location. The reply may have passed another bridge. That is no replica: it may wait for this one to fetch
/// the block.
fn replica(node: &DataNode) -> Option<Replica> {
    let address = SocketAddr::new(node.id.address.parse().ok()?, node.id.port.try_into().ok()?);
    (!is_bridge(node)).then(|| Replica {
        address,
        uuid: node.id.uuid.clone(),
        rack: node.location().to_owned(),
    })
}

pub(crate) fn is_bridge(node: &DataNode) -> bool {
    node.id.uuid.starts_with(UUID)
}

/// Appends a `DataNodeId` with the address of the bridge.
fn change_address(
    id: &[u8],
    bridge: SocketAddr,
    host: &str,
    uuid: &str,
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    for field in fields(id) {
        let field = field?;
        match field.number {
            1 => put(1, bridge.ip().to_string().as_bytes(), out),
            2 => put(2, host.as_bytes(), out),
            3 => put(3, uuid.as_bytes(), out),
            4 => put_number(4, bridge.port().into(), out),
            _ => out.extend_from_slice(field.encoded),
        }
    }
    Ok(())
}

/// Appends the arguments of `reportBadBlocks` without blocks that the client read from the bridge. The NameNode knows no such
/// DataNode, and would refuse the call.
///
/// # Errors
/// If the bytes are no such arguments.
pub fn without_bridge(arguments: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
    for field in fields(arguments) {
        let field = field?;
        let is_here = match (field.number, field.content) {
            (1, Some(block)) => LocatedBlock::decode(block)?.locations.iter().any(is_bridge),
            _ => false,
        };
        if !is_here {
            out.extend_from_slice(field.encoded);
        }
    }
    Ok(())
}

/// Returns the arguments of `reportBadBlocks` for one replica.
pub fn bad_block(block: &Block, replica: &Replica) -> Vec<u8> {
    let (address, port) = (replica.address.ip().to_string(), replica.address.port().into());
    let mut id =
        DataNodeId { host: address.clone(), address, uuid: replica.uuid.clone(), port }.encode_to_vec();
    // The ports for HTTP and IPC are required, but the NameNode does not compare them.
    put_number(5, 0, &mut id);
    put_number(6, 0, &mut id);
    let (mut node, mut arguments) = (Vec::new(), Vec::new());
    put(1, &id, &mut node);
    let mut located = LocatedBlock { block: block.clone(), ..LocatedBlock::default() }.encode_to_vec();
    put(3, &node, &mut located);
    put(1, &located, &mut arguments);
    arguments
}

#[cfg(test)]
mod tests;
