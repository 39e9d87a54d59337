//! Requests of any bytes: each is decoded or refused without a panic or much memory.
#![no_main]

use kafka_protocol::messages::{
    ApiKey, FetchRequest, ListOffsetsRequest, OffsetCommitRequest, OffsetForLeaderEpochRequest,
    ShareFetchRequest, ShareGroupHeartbeatRequest, TxnOffsetCommitRequest, WriteTxnMarkersRequest,
};
use kafka_protocol::protocol::Decodable as _;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    drop(["PLAIN", "SCRAM-SHA-256"].map(|mechanism| stream::hosts::user(mechanism, data)));
    let metadata = String::from_utf8_lossy(data);
    if let Some(packed) = stream::committed::pack(7, 0, &metadata) {
        assert_eq!(stream::committed::unpack(0, &packed), Some((7, &*metadata)));
    }
    let [kind, version, body @ ..] = data else { return };
    let keys = [
        ApiKey::Fetch,
        ApiKey::ListOffsets,
        ApiKey::OffsetForLeaderEpoch,
        ApiKey::OffsetCommit,
        ApiKey::TxnOffsetCommit,
        ApiKey::WriteTxnMarkers,
        ApiKey::ShareGroupHeartbeat,
        ApiKey::ShareFetch,
    ];
    let key = keys[usize::from(*kind) % keys.len()];
    let versions = key.valid_versions();
    let version = versions.min + i16::from(*version) % (versions.max - versions.min + 1);
    let body = &mut bytes::Bytes::copy_from_slice(body);
    match key {
        ApiKey::Fetch => drop(FetchRequest::decode(body, version)),
        ApiKey::ListOffsets => drop(ListOffsetsRequest::decode(body, version)),
        ApiKey::OffsetCommit => drop(OffsetCommitRequest::decode(body, version)),
        ApiKey::TxnOffsetCommit => drop(TxnOffsetCommitRequest::decode(body, version)),
        ApiKey::WriteTxnMarkers => drop(WriteTxnMarkersRequest::decode(body, version)),
        ApiKey::ShareGroupHeartbeat => drop(ShareGroupHeartbeatRequest::decode(body, version)),
        ApiKey::ShareFetch => drop(ShareFetchRequest::decode(body, version)),
        _ => drop(OffsetForLeaderEpochRequest::decode(body, version)),
    }
});
