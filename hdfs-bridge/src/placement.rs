//! Keeps the first replica of a new block on the writer's host.
//!
//! The NameNode takes the bridge for the writer. So the bridge names the real writer as a *favored node*, which any client may do. If that
//! host has no DataNode, the NameNode takes one in its rack.
//!
//! The NameNode then places the other replicas as if there were no first one: one in the bridge's rack, and the next in another rack.

use std::net::IpAddr;

use prost::Message as _;

use crate::message::{Malformed, fields, put, put_number, split_delimited};
use crate::proto::{AddBlockRequest, FileStatus};

/// The flag of `addBlock` with which the caller's place does not count.
const IGNORE_CLIENT_LOCALITY: u64 = 2;

/// The way in which the blocks of a file are placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The writer is favored.
    Usual,
    /// The writer is favored, and the bridge's rack is not. Two replicas would otherwise always share a rack.
    AnyRack,
    /// Nobody is favored: the parts of an erasure-coded block have to be spread evenly.
    Unchanged,
}

/// Returns the id and the placement of the file whose status is in `field` of a reply.
pub fn of_file(mut frame: &[u8], field: u32) -> Option<(u64, Placement)> {
    split_delimited(&mut frame).ok()?;
    let status = fields(split_delimited(&mut frame).ok()?).flatten().find(|found| found.number == field)?;
    let status = FileStatus::decode(status.content?).ok()?;
    let placement = match status.replicas() {
        _ if status.erasure_coding.is_some() => Placement::Unchanged,
        2 => Placement::AnyRack,
        _ => Placement::Usual,
    };
    Some((status.id?, placement))
}

/// Appends the arguments of `addBlock` with `writer` as the favored node, unless the client has wishes of its own. `placement` gets the id
/// of the file.
///
/// # Errors
/// If the bytes are no such arguments.
pub fn favor(
    arguments: &[u8],
    writer: IpAddr,
    placement: impl FnOnce(u64) -> Placement,
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    let request = AddBlockRequest::decode(arguments)?;
    out.extend_from_slice(arguments);
    let placement = placement(request.file_id());
    let has_wishes = !request.favored_nodes.is_empty() || !request.flags.is_empty();
    // The NameNode takes all that follows the first colon for a port.
    if has_wishes || writer.is_ipv6() || placement == Placement::Unchanged {
        return Ok(());
    }
    put(6, writer.to_string().as_bytes(), out);
    if placement == Placement::AnyRack {
        put_number(7, IGNORE_CLIENT_LOCALITY, out);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::put_delimited;

    fn request(favored: &[&str], flags: &[u32]) -> AddBlockRequest {
        let favored_nodes = favored.iter().map(ToString::to_string).collect();
        AddBlockRequest { file_id: Some(7), favored_nodes, flags: flags.to_vec() }
    }

    fn favored(request: &AddBlockRequest, writer: &str, placement: Placement) -> AddBlockRequest {
        let mut out = Vec::new();
        favor(&request.encode_to_vec(), writer.parse().unwrap(), |_| placement, &mut out).unwrap();
        AddBlockRequest::decode(&out[..]).unwrap()
    }

    #[test]
    fn the_file_decides_how_its_writer_is_favored() {
        for (replicas, erasure_coding, expected) in [
            (3, None, request(&["10.0.0.9"], &[])),
            (2, None, request(&["10.0.0.9"], &[2])),
            (1, Some("policy".into()), request(&[], &[])),
        ] {
            let status =
                FileStatus { id: Some(7), replicas: Some(replicas), erasure_coding, ..FileStatus::default() };
            // The frame begins with an empty header.
            let (mut result, mut frame) = (Vec::new(), vec![0]);
            put(1, &status.encode_to_vec(), &mut result);
            put_delimited(&result, &mut frame);
            let (file, placement) = of_file(&frame, 1).unwrap();
            assert_eq!((file, favored(&request(&[], &[]), "10.0.0.9", placement)), (7, expected));
        }
    }

    #[test]
    fn requests_with_wishes_or_over_ipv6_stay() {
        for (request, writer) in [
            (request(&["dn1:9866"], &[]), "10.0.0.9"),
            (request(&[], &[1]), "10.0.0.9"),
            (request(&[], &[]), "fd00::9"),
        ] {
            assert_eq!(favored(&request, writer, Placement::Usual), request);
        }
    }
}
