use super::*;
use crate::proto::{ErasureCodingPolicy, GetBlockLocationsReply};

const CLIENT: [u8; 4] = [10, 0, 0, 9];
/// A field that this release does not know.
const UNKNOWN: u32 = 99;

fn bridge(erasure_coded: ErasureCoded) -> Bridge<'static> {
    let address = "10.0.1.254:9866".parse().unwrap();
    Bridge { address, client: CLIENT.into(), erasure_coded, declines: &|_| None }
}

fn data_node(address: &str) -> Vec<u8> {
    let (mut id, mut node) = (Vec::new(), Vec::new());
    put(1, address.as_bytes(), &mut id);
    put(2, address.as_bytes(), &mut id);
    put(3, b"uuid", &mut id);
    put_number(4, 9866, &mut id);
    put_number(5, 9864, &mut id);
    put(1, &id, &mut node);
    put(8, b"/rack1", &mut node);
    put(UNKNOWN, b"later", &mut node);
    node
}

fn block(id: u64, addresses: &[&str]) -> Vec<u8> {
    let mut block = Vec::new();
    let name = Block { pool: "BP-1".to_owned(), id, generation: 1001, length: Some(5) };
    put(1, &name.encode_to_vec(), &mut block);
    put_number(2, 0, &mut block);
    addresses.iter().for_each(|address| put(3, &data_node(address), &mut block));
    put_number(4, 0, &mut block);
    put(5, &Token::default().encode_to_vec(), &mut block);
    put(6, &vec![0; addresses.len()], &mut block);
    addresses.iter().for_each(|_| put_number(7, 1, &mut block));
    addresses.iter().for_each(|address| put(8, address.as_bytes(), &mut block));
    block
}

/// A reply to `getBlockLocations` with two blocks.
fn reply(addresses: &[&str], is_last_complete: bool) -> Vec<u8> {
    let (mut blocks, mut reply) = (Vec::new(), Vec::new());
    put_number(1, 10, &mut blocks);
    put(2, &block(1, addresses), &mut blocks);
    put(2, &block(2, addresses), &mut blocks);
    put(4, &block(2, addresses), &mut blocks);
    put_number(5, is_last_complete.into(), &mut blocks);
    put(1, &blocks, &mut reply);
    reply
}

/// Returns the new reply, and the ids of the blocks in it that have the bridge.
fn add(reply: &[u8]) -> (Vec<u8>, Vec<u64>) {
    let mut out = Vec::new();
    let bridge = bridge(ErasureCoded::All);
    let served = bridge.add_to(reply, &[1], &mut out).unwrap().served;
    (out, served.iter().map(|served| served.block.id).collect())
}

#[test]
fn the_bridge_is_the_first_location() {
    let (out, ids) = add(&reply(&["10.0.0.1", "10.0.0.2"], true));
    assert_eq!(ids, [1, 2, 2]);
    let blocks = fields(&out).next().unwrap().unwrap().content.unwrap();
    let blocks: Vec<_> = fields(blocks).map(Result::unwrap).filter(|field| field.content.is_some()).collect();
    assert_eq!(blocks.len(), 3);
    for block in blocks {
        let count = |number, packed| {
            let fields = fields(block.content.unwrap()).map(Result::unwrap);
            let fields = fields.filter(|field| field.number == number);
            fields.map(|field| if packed { field.content.unwrap().len() } else { 1 }).sum::<usize>()
        };
        assert_eq!([count(3, false), count(6, true), count(7, false), count(8, false)], [3; 4]);
        let located = LocatedBlock::decode(block.content.unwrap()).unwrap();
        let locations = located.locations.iter().map(|node| node.id.address.as_str());
        assert_eq!(locations.collect::<Vec<_>>(), ["10.0.1.254", "10.0.0.1", "10.0.0.2"]);
        let first = fields(block.content.unwrap()).map(Result::unwrap).find(|field| field.number == 3);
        let first = first.unwrap().content.unwrap();
        assert!(first.windows(5).any(|part| part == b"later"), "an unknown field is lost");
    }
}

#[test]
fn another_bridge_is_no_replica() {
    let (once, _) = add(&reply(&["10.0.0.1"], true));
    let replicas: Vec<_> = blocks_of(&once, ErasureCoded::All)
        .unwrap()
        .served
        .into_iter()
        .map(|served| served.replicas)
        .collect();
    let real = Replica {
        address: "10.0.0.1:9866".parse().unwrap(),
        uuid: "uuid".to_owned(),
        rack: "/rack1".to_owned(),
    };
    assert_eq!(replicas, [[real.clone()], [real]]);
}

#[test]
fn a_block_that_is_written_stays() {
    let original = reply(&["10.0.0.1"], false);
    assert_eq!(add(&original).1, [1]);
}

fn blocks(reply: &[u8]) -> Vec<LocatedBlock> {
    GetBlockLocationsReply::decode(reply).unwrap().file.unwrap().blocks
}

#[test]
fn a_client_begins_with_its_own_replica() {
    let (out, served) = add(&reply(&["10.0.0.1", "10.0.0.2", "10.0.0.9"], false));
    assert_eq!(blocks(&out), blocks(&reply(&["10.0.0.9", "10.0.0.1", "10.0.0.2"], false)));
    assert_eq!(served, []);
}

#[test]
fn no_host_and_no_storage_is_named_twice() {
    for (other, name) in [("10.0.0.2", "10.0.1.254"), ("10.0.1.254", UUID)] {
        let block = blocks(&add(&reply(&["10.0.0.1", other], true)).0).remove(0);
        let hosts: Vec<_> = block.locations.iter().map(|node| &node.id.host).collect();
        assert_eq!(hosts, [name, "10.0.0.1", other]);
        assert_eq!(block.storage_ids, [UUID, "10.0.0.1", other]);
    }
}

#[test]
fn a_file_without_blocks_passes() {
    let mut blocks = Vec::new();
    put_number(1, 0, &mut blocks);
    let mut original = Vec::new();
    put(1, &blocks, &mut original);
    assert_eq!(add(&original).0, original);
    assert_eq!(add(&[]).0, [], "the reply about a missing file");
}

#[test]
fn the_bridge_is_not_reported() {
    let served = add(&reply(&["10.0.0.1"], true)).0;
    let blocks = fields(&served).next().unwrap().unwrap().content.unwrap();
    let with_bridge = fields(blocks).map(Result::unwrap).find(|field| field.number == 2).unwrap();
    let (mut arguments, mut out, mut expected) = (Vec::new(), Vec::new(), Vec::new());
    put(1, with_bridge.content.unwrap(), &mut arguments);
    put(1, &block(3, &["10.0.0.1"]), &mut arguments);
    without_bridge(&arguments, &mut out).unwrap();
    put(1, &block(3, &["10.0.0.1"]), &mut expected);
    assert_eq!(out, expected);
}

/// A reply with a group of 4 MiB and 5 bytes. Block `i` is on the host `10.0.0.{7 + i}`, so the client has block 2.
fn group(policy: u32, indices: &[u8]) -> Vec<u8> {
    let node = |index: &u8| {
        let address = format!("10.0.0.{}", 7 + index);
        let id = DataNodeId { host: address.clone(), uuid: address.clone(), address, port: 9866 };
        DataNode { id, location: None, admin_state: None }
    };
    let group = LocatedBlock {
        block: Block { id: 16, length: Some((4 << 20) + 5), ..Block::default() },
        locations: indices.iter().map(node).collect(),
        indices: Some(indices.to_vec().into()),
        tokens: indices.iter().map(|index| Token { kind: index.to_string(), ..Token::default() }).collect(),
        ..LocatedBlock::default()
    };
    let file = LocatedBlocks {
        blocks: vec![group.clone()],
        last_block: Some(group),
        is_last_block_complete: true,
        erasure_coding: Some(ErasureCodingPolicy { id: policy, ..ErasureCodingPolicy::default() }),
        ..LocatedBlocks::default()
    };
    GetBlockLocationsReply { file: Some(file) }.encode_to_vec()
}

#[test]
fn the_bridge_stands_before_each_remote_data_block_of_a_group() {
    let original = group(2, &[4, 1, 2, 0, 3]);
    let (out, ids) = add(&original);
    assert_eq!(ids, [16, 17, 16, 17]);
    let group = blocks(&out).remove(0);
    assert_eq!(group.indices(), [0, 1, 4, 1, 2, 0, 3]);
    assert_eq!(group.tokens.iter().map(|token| &*token.kind).collect::<String>(), "0141203");
    let uuids: Vec<_> = group.locations[..3].iter().map(|node| &node.id.uuid).collect();
    assert_eq!(uuids, ["smartswitch-10.0.0.7", "smartswitch-10.0.0.8", "10.0.0.11"]);
    let lengths: Vec<_> = blocks_of(&original, ErasureCoded::All)
        .unwrap()
        .served
        .iter()
        .map(|served| served.block.length())
        .collect();
    assert_eq!(lengths, [2 << 20, (1 << 20) + 5, 1 << 20]);
}

#[test]
fn a_group_with_a_lost_data_block_or_an_unknown_policy_stays() {
    let bridge = bridge(ErasureCoded::All);
    for (original, reason) in
        [(group(2, &[0, 2, 3, 4]), Bypass::Damaged), (group(60, &[0, 1, 2]), Bypass::ErasureCoded)]
    {
        let mut out = Vec::new();
        assert_eq!(bridge.add_to(&original, &[1], &mut out).unwrap().bypassed, [reason]);
        assert_eq!(out, original);
    }
}

#[test]
fn by_default_the_bridge_serves_no_more_blocks_of_a_group_than_parity_can_replace() {
    // RS-6-3: the group has five data blocks, and the client has block 2.
    for (choice, parity, expected, left_out) in [
        (ErasureCoded::default(), &[6, 7][..], &[16, 17][..], 2),
        (ErasureCoded::default(), &[8, 8], &[16], 3),
        (ErasureCoded::default(), &[], &[], 4),
        (ErasureCoded::All, &[6], &[16, 17, 19, 20], 0),
        (ErasureCoded::None, &[6, 7, 8], &[], 4),
    ] {
        let original = group(1, &[&[0, 1, 2, 3, 4], parity].concat());
        let outcome = bridge(choice).add_to(&original, &[1], &mut Vec::new()).unwrap();
        let ids: Vec<_> = outcome.served.iter().map(|served| served.block.id).collect();
        assert_eq!(ids, expected.repeat(2), "{choice:?} with {parity:?}");
        assert_eq!(
            outcome.bypassed.iter().filter(|reason| **reason == Bypass::ErasureCoded).count(),
            left_out
        );
    }
}
