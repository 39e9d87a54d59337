use std::collections::BTreeSet;
use std::time::Instant;

use kafka_protocol::messages::fetch_response::PartitionData;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;

/// Returns a full request for partitions and their offsets. Each topic has three of the partitions.
fn full(offsets: &[(i32, i64)]) -> FetchRequest {
    let partition =
        |&(index, offset): &_| FetchPartition::default().with_partition(index).with_fetch_offset(offset);
    let topics = offsets.chunk_by(|left, right| left.0 / 3 == right.0 / 3).map(|run| {
        let name = TopicName((run[0].0 / 3).to_string().into());
        FetchTopic::default().with_topic(name).with_partitions(run.iter().map(partition).collect())
    });
    FetchRequest::default().with_topics(topics.collect())
}

fn listed(request: &FetchRequest) -> BTreeSet<(i32, i64)> {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|asked| (asked.partition, asked.fetch_offset)).collect()
}

fn send(session: &mut Session, offsets: &[(i32, i64)]) -> FetchRequest {
    let mut request = full(offsets);
    session.compress(&mut request);
    request
}

fn response(outcome: Result<i32, i16>) -> FetchResponse {
    FetchResponse::default().with_session_id(outcome.unwrap_or(0)).with_error_code(outcome.err().unwrap_or(0))
}

#[test]
fn a_request_lists_only_changes() {
    let mut session = Session::default();
    send(&mut session, &[(0, 5), (1, 5), (3, 5)]);
    assert_eq!(session.handle_response(&response(Ok(9))), Listing::Full);
    let request = send(&mut session, &[(0, 5), (1, 6), (2, 0)]);
    assert_eq!(
        (request.session_id, request.session_epoch, listed(&request)),
        (9, 1, [(1, 6), (2, 0)].into())
    );
    assert_eq!(request.forgotten_topics_data[0].partitions, [3]);
    assert_eq!(session.handle_response(&response(Ok(9))), Listing::Incremental);
    assert_eq!(session.close().map(|last| (last.session_id, last.session_epoch)), Some((9, CLOSE)));
    assert_eq!(next_epoch(i32::MAX), 1);
}

#[test]
fn a_server_without_sessions_gets_full_requests() {
    let mut session = Session::default();
    for throttle_ms in [0, 100, 0] {
        let request = send(&mut session, &[(0, 5), (1, 5)]);
        assert_eq!((request.session_epoch, listed(&request).len()), (OPEN, 2));
        assert_eq!(
            session.handle_response(&response(Ok(0)).with_throttle_time_ms(throttle_ms)),
            Listing::Full
        );
    }
    assert_eq!((session.refusals(), session.close()), (2, None));
}

#[test]
fn a_single_partition_opens_no_session_but_keeps_an_open_one() {
    let mut session = Session::default();
    for _ in 0..2 {
        let request = send(&mut session, &[(0, 5)]);
        assert_eq!((request.session_epoch, listed(&request).len()), (CLOSE, 1));
        assert_eq!((session.handle_response(&response(Ok(0))), session.refusals()), (Listing::Full, 0));
    }
    assert_eq!(send(&mut session, &[(0, 5), (3, 5)]).session_epoch, OPEN);
    session.handle_response(&response(Ok(9)));
    assert_eq!(send(&mut session, &[(0, 5)]).session_epoch, 1);
}

#[test]
fn a_response_lists_only_changes() {
    let (mut cache, mut request) = (SessionCache::new(0), full(&[(0, 5)]).with_session_epoch(OPEN));
    let id = cache.expand(&mut request, Instant::now()).unwrap();
    let quiet = || PartitionData::default().with_high_watermark(5);
    for (data, is_listed) in [
        (quiet(), true),
        (quiet(), false),
        (quiet().with_records(Some("batch".into())), true),
        (quiet().with_error_code(1), true),
        (quiet().with_last_stable_offset(5), true),
    ] {
        assert_eq!(cache.must_list(id, &request.topics[0].topic, &data), is_listed, "{data:?}");
    }
}

#[test]
fn a_full_cache_refuses_sessions_until_others_expire() {
    let (mut cache, now) = (SessionCache::new(u32::MAX), Instant::now());
    let mut opens =
        |epoch, now| cache.expand(&mut full(&[(0, 0)]).with_session_epoch(epoch), now) != Ok(NO_SESSION);
    assert!(!opens(CLOSE, now));
    assert!((0..cache::MAX_SESSIONS).all(|_| opens(OPEN, now)));
    assert!(!opens(OPEN, now) && opens(OPEN, now + cache::IDLE));
}

proptest! {
    #[test]
    fn the_server_reads_what_the_client_wants(steps in vec((btree_map(0..7, 0..2_i64, 1..7), 0..10), 1..30)) {
        let (mut session, mut cache, mut now) = (Session::default(), SessionCache::new(0), Instant::now());
        for (offsets, fault) in steps {
            let offsets = Vec::from_iter(offsets);
            let mut request = send(&mut session, &offsets);
            match fault {
                // The request is lost.
                0 => continue,
                // The session is evicted.
                1 => now += cache::IDLE,
                // The request arrives twice.
                2 => _ = cache.expand(&mut request.clone(), now),
                // The response is lost.
                3 => {
                    _ = cache.expand(&mut request, now);
                    continue;
                }
                _ => {}
            }
            if session.handle_response(&response(cache.expand(&mut request, now))) == Listing::Lost {
                prop_assert!(fault < 3);
                request = send(&mut session, &offsets);
                prop_assert_eq!(session.handle_response(&response(cache.expand(&mut request, now))), Listing::Full);
            }
            prop_assert_eq!(listed(&request), BTreeSet::from_iter(offsets));
        }
    }
}
