//! Records through real servers: the first write, and listings.

use naming_directory::catalog::capacity::MAX_RECORD_LEN;
use naming_directory::proto::{PutRecord, Record};
use naming_directory_client::ShardId;
use naming_directory_client::client::RecordError;
use naming_directory_transport::wire::Freshness;

use crate::support::{Cluster, name};

fn put(key: u8, len: usize) -> PutRecord {
    let record = Record { key: key.to_string(), version: 1, value: vec![key; len].into(), directory: 0 };
    PutRecord { expected_version: 0, record: Some(record) }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_record_raises_only_its_own_shard() {
    let cluster = Cluster::found(&[1]);
    let client = cluster.client(100);
    client.split(name("/m").as_name()).await.unwrap();
    let shard =
        client.members_of(naming_directory::catalog::records::name().as_name()).await.unwrap().shard();
    let version = async |shard| client.members(shard).status().await.unwrap().version;
    assert_eq!(client.put_record(put(0, MAX_RECORD_LEN + 1)).await, Err(RecordError::TooLarge));
    assert_eq!(version(shard).await, 1);

    // These records take two pages of a listing.
    let puts = Vec::from_iter((0..6).map(|key| put(key, MAX_RECORD_LEN)));
    for put in &puts {
        client.put_record(put.clone()).await.unwrap();
    }
    assert_eq!([version(ShardId::FIRST).await, version(shard).await], [1, 2]);
    assert_eq!(client.put_record(put(0, 1)).await, Err(RecordError::Conflict));
    assert!(client.records().await.unwrap().into_iter().eq(puts.into_iter().filter_map(|put| put.record)));
    // Only a listing of the records themselves has them.
    assert!(client.list(name("/").as_name(), Freshness::Linearizable).await.unwrap().0.is_empty());
}
