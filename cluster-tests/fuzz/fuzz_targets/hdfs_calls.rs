//! Frames between clients and a NameNode: a changed reply can be read again.
#![no_main]

use std::net::SocketAddr;

use hdfs_bridge::locations::{Bridge, without_bridge};
use hdfs_bridge::proto::LocatedBlock;
use hdfs_bridge::{group_checksum, placement, rpc, web};
use libfuzzer_sys::fuzz_target;
use prost::Message as _;

fuzz_target!(|data: &[u8]| {
    _ = rpc::call(data);
    _ = rpc::reply(data);
    _ = rpc::with_body(data, 2, without_bridge);
    _ = group_checksum::without_bridge(data, &mut Vec::new());
    _ = rpc::is_protected(data);
    let (address, client) = (SocketAddr::from(([10, 0, 1, 254], 9866)), [10, 0, 1, 1].into());
    let bridge = Bridge { address, client, erasure_coded: Default::default(), declines: &|_| None };
    _ = rpc::as_observer(data);
    _ = placement::of_file(data, 1);
    _ = placement::favor(data, client, |_| placement::Placement::AnyRack, &mut Vec::new());
    if let Some(changed) = rpc::with_client(data, client) {
        assert_eq!(rpc::call(&changed), rpc::call(data));
    }
    _ = web::Open::of_redirect(&String::from_utf8_lossy(data));
    _ = web::pieces(data, 1..u64::MAX);
    for path in [&[1][..], &[1, 12], &[1, 1, 12]] {
        let mut changed = Vec::new();
        if bridge.add_to(data, path, &mut changed).is_err() {
            continue;
        }
        assert!(bridge.add_to(&changed, path, &mut Vec::new()).is_ok());
    }
    _ = LocatedBlock::decode(data);
});
