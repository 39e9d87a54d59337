//! Adds the bridge to the locations of blocks.
//!
//! The bridge stands before the real replicas, which stay: clients go on with them if the bridge fails. It is a host of its own, so that
//! no host counts twice where clients compute locality. A replica on the client's host takes the first place instead.

use std::net::{IpAddr, SocketAddr};

use prost::Message as _;

use crate::message::{Malformed, change_at, fields, put, put_number};
use crate::proto::{Block, DataNode, LocatedBlock, LocatedBlocks, Token};

/// The bridge's id among the DataNodes.
const UUID: &str = "smartswitch";

/// A block that the bridge serves.
#[derive(Clone, Debug, PartialEq)]
pub struct Served {
    /// The block, with its final length.
    pub block: Block,
    /// Where the block begins in its file.
    pub offset: u64,
    /// What allows the client to read the block.
    pub token: Token,
    /// DataNodes with the block, the best first.
    pub replicas: Vec<SocketAddr>,
}

/// Appends a reply of the NameNode with the bridge, which serves blocks on `bridge`, as the first location of finalized
/// blocks. Calls `served` for each.
///
/// A block with a replica on the client's own host begins with that replica. The bridge is not added to such a block, nor to one that is
/// still written or erasure-coded, nor to any if `bridge` is `None`.
///
/// # Errors
/// If the bytes are no such reply.
pub fn add_bridge(
    reply: &[u8],
    path: &[u32],
    bridge: Option<SocketAddr>,
    client: IpAddr,
    out: &mut Vec<u8>,
    served: &mut dyn FnMut(Served),
) -> Result<(), Malformed> {
    change_at(reply, path, out, &mut |blocks, out| {
        let file = LocatedBlocks::decode(blocks)?;
        if file.erasure_coding.is_some() {
            out.extend_from_slice(blocks);
            return Ok(());
        }
        let written = file.last_block.filter(|_| !file.is_last_block_complete);
        let written = written.map(|last| last.block.id);
        let mut change = |block: &[u8], out: &mut Vec<u8>| {
            let located = LocatedBlock::decode(block)?;
            if let Some(own) = own_replica(&located, client) {
                return begin_with(block, &located, own, None, out);
            }
            match bridge.zip(replicas(&located)).filter(|_| written != Some(located.block.id)) {
                Some((bridge, replicas)) => {
                    begin_with(block, &located, 0, Some(bridge), out)?;
                    let LocatedBlock { block, offset, token, .. } = located;
                    served(Served { block, offset, token, replicas });
                }
                None => out.extend_from_slice(block),
            }
            Ok(())
        };
        // `blocks`, and then `last_block`.
        let mut changed = Vec::with_capacity(blocks.len() + 256);
        change_at(blocks, &[2], &mut changed, &mut change)?;
        change_at(&changed, &[4], out, &mut change)
    })
}

/// Returns the blocks in a reply to `getBlockLocations` that the bridge can serve, in the order of the file.
///
/// # Errors
/// If the bytes are no such reply.
pub fn served(reply: &[u8]) -> Result<Vec<Served>, Malformed> {
    let (mut blocks, nobody) = (Vec::new(), SocketAddr::from(([0; 4], 0)));
    add_bridge(reply, &[1], Some(nobody), nobody.ip(), &mut Vec::new(), &mut |served| blocks.push(served))?;
    // The last block may come twice.
    blocks.dedup_by_key(|served| served.block.id);
    Ok(blocks)
}

/// Returns the index of the replica on the client's host, if its DataNode is in service.
fn own_replica(located: &LocatedBlock, client: IpAddr) -> Option<usize> {
    let is_own = |node: &DataNode| node.id.address.parse() == Ok(client) && node.admin_state() == 0;
    located.locations.iter().position(is_own).filter(|_| located.indices.is_none())
}

/// Returns the addresses of a block's replicas; `None` if the client reads it without the bridge.
fn replicas(located: &LocatedBlock) -> Option<Vec<SocketAddr>> {
    let address = |node: &DataNode| {
        let address = node.id.address.parse().ok()?;
        Some(SocketAddr::new(address, node.id.port.try_into().ok()?))
    };
    // The reply may have passed another bridge. That is no replica: it may wait for this one to fetch the block.
    let nodes = located.locations.iter().filter(|node| node.id.uuid != UUID);
    let replicas: Vec<SocketAddr> = nodes.filter_map(address).collect();
    let is_served = !located.corrupt && located.indices.is_none() && !replicas.is_empty();
    is_served.then_some(replicas)
}

/// Appends a `LocatedBlock` whose location `first` is moved to the front. With a `bridge`, it stays, and the bridge stands in front as a
/// copy of it. The lists that belong to the locations follow.
fn begin_with(
    block: &[u8],
    located: &LocatedBlock,
    first: usize,
    bridge: Option<SocketAddr>,
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    let mut locations = Vec::new();
    for field in fields(block) {
        let field = field?;
        match field.number {
            3 => locations.extend(field.content),
            6..=8 => {}
            _ => out.extend_from_slice(field.encoded),
        }
    }
    let others = (0..locations.len()).filter(|index| *index != first || bridge.is_some());
    let mut is_cached = Vec::new();
    for (index, bridge) in std::iter::once((first, bridge)).chain(others.map(|index| (index, None))) {
        let location = locations.get(index).ok_or(Malformed::Short)?;
        match bridge {
            Some(bridge) => put(3, &as_bridge(location, located, bridge)?, out),
            None => put(3, location, out),
        }
        is_cached
            .extend(located.is_cached.get(index).map(|is_cached| u8::from(*is_cached && bridge.is_none())));
        if let Some(kind) = located.storage_types.get(index) {
            put_number(7, (*kind).into(), out);
        }
        if let Some(id) = located.storage_ids.get(index) {
            put(8, if bridge.is_some() { UUID } else { id }.as_bytes(), out);
        }
    }
    if !is_cached.is_empty() {
        put(6, &is_cached, out);
    }
    Ok(())
}

/// Returns a copy of a location that leads to the bridge. Its host name is its address, unless a replica has that name.
fn as_bridge(location: &[u8], located: &LocatedBlock, bridge: SocketAddr) -> Result<Vec<u8>, Malformed> {
    let address = bridge.ip().to_string();
    let host = if located.locations.iter().any(|node| node.id.host == address) { UUID } else { &address };
    let mut changed = Vec::with_capacity(location.len() + 16);
    change_at(location, &[1], &mut changed, &mut |id, out| change_address(id, bridge, host, out))?;
    Ok(changed)
}

/// Appends a `DataNodeId` with the address of the bridge.
fn change_address(id: &[u8], bridge: SocketAddr, host: &str, out: &mut Vec<u8>) -> Result<(), Malformed> {
    for field in fields(id) {
        let field = field?;
        match field.number {
            1 => put(1, bridge.ip().to_string().as_bytes(), out),
            2 => put(2, host.as_bytes(), out),
            3 => put(3, UUID.as_bytes(), out),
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
            (1, Some(block)) => {
                LocatedBlock::decode(block)?.locations.iter().any(|location| location.id.uuid == UUID)
            }
            _ => false,
        };
        if !is_here {
            out.extend_from_slice(field.encoded);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
