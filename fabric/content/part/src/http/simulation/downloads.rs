//! A download that would finish directly finishes through the nodes.

use std::time::Duration;

use axum::http::{HeaderMap, Method, header};
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::read::TRANSFER_BYTES;
use futures_util::future::join_all;
use node_budget::{Priority, Reservation};
use tokio::time::{Instant, sleep};

use super::client::Download;
use super::file::File;
use super::fleet::{Fleet, LARGE_FILE, LENGTH};
use super::web_server::Behavior;
use super::{POOLED, SECOND, with_keys, with_trees, with_trees_and_owners};

/// Downloads the file at the first `count` nodes at once, and returns the time of the last one.
async fn crowd(fleet: &Fleet, count: usize) -> Duration {
    join_all((0..count).map(|node| fleet.download(node, 0..LENGTH))).await.into_iter().max().unwrap()
}

#[test]
fn a_crowd_costs_the_origin_one_copy() {
    with_trees_and_owners(async |fleet, _| {
        crowd(fleet, 6).await;
        assert!(fleet.origin_copies() < 1.1, "{} copies", fleet.origin_copies());
    });
}

#[test]
fn small_files_send_their_last_claims_together_and_are_shared_meanwhile() {
    const FILES: u32 = 60;
    const SMALL: u64 = 4096;
    with_trees(async |fleet, _| {
        let began = Instant::now();
        let read_twice = async |number: u32| {
            let path = format!("/{number}");
            fleet.server.put(&path, File::public(SMALL));
            sleep(number * Duration::from_millis(5)).await;
            fleet.fetch(0, &path).await;
            fleet.fetch(1, &path).await;
        };
        join_all((0..FILES).map(read_twice)).await;
        let periods = began.elapsed().as_millis() as usize / 100 + 1;
        sleep(SECOND).await;

        assert_eq!(fleet.server.sent_bytes(), u64::from(FILES) * SMALL);
        let mut times = fleet.world.nodes()[0].last_claims.lock().unwrap().clone();
        // The node is the arbiter of the other files.
        assert!(times.len() > FILES as usize / 2, "{} claims", times.len());
        times.dedup();
        assert!(times.len() <= periods, "{} batches in {periods} periods", times.len());
    });
}

/// Takes a third of each node's budget, so that new transfers get no read-ahead.
fn use_budgets(fleet: &Fleet) -> Vec<Reservation> {
    let budgets = fleet.world.nodes().iter().map(|node| node.content.budget());
    budgets.map(|budget| budget.try_reserve(budget.capacity() / 3, Priority::Request).unwrap()).collect()
}

#[test]
fn a_crowd_without_read_ahead_costs_the_origin_one_copy() {
    with_trees_and_owners(async |fleet, _| {
        let _used = use_budgets(fleet);
        crowd(fleet, 6).await;
        assert!(fleet.origin_copies() < 1.1, "{} copies", fleet.origin_copies());
    });
}

#[test]
fn a_paused_reader_on_a_busy_node_holds_one_chunk() {
    with_trees(async |fleet, _| {
        let used = use_budgets(fleet);
        let download = fleet.begin(0, 0..LENGTH).await;
        sleep(10 * SECOND).await;
        let node = &fleet.world.nodes()[0];
        assert_eq!(node.content.budget().used() - used[0].bytes(), CHUNK_LEN);
        assert_eq!(fleet.chunks_on_disk(0), 1);
        download.finish().await;
    });
}

#[test]
fn a_pool_spreads_one_copy_over_its_disks() {
    with_keys(POOLED, async |fleet, _| {
        crowd(fleet, 3).await;
        let chunks: Vec<u64> = (0..6).map(|node| fleet.chunks_on_disk(node)).collect();
        let all = LENGTH.div_ceil(CHUNK_LEN);
        assert!(chunks.iter().sum::<u64>() == all && !chunks.contains(&all), "{chunks:?}");
    });
}

/// Borrowed bytes have no disk behind them. If they were evicted, their reader would need a new request.
#[test]
fn later_slices_stay_with_their_owners_until_the_reader_is_near() {
    with_keys(POOLED, async |fleet, _| {
        let _paused = fleet.begin(0, 0..LENGTH).await;
        sleep(10 * SECOND).await;
        let borrowed = fleet.world.nodes()[0].content.counters().nodes_bytes;
        assert!([0, TRANSFER_BYTES / CHUNK_LEN].contains(&(borrowed / CHUNK_LEN)), "{borrowed} bytes");
    });
}

#[test]
fn three_slices_outlast_their_token_after_the_origin_has_throttled_the_node() {
    with_keys(POOLED, async |fleet, _| {
        fleet.server.set_script(|_| Behavior::Limit(None));
        fleet.request(0, Method::HEAD, LARGE_FILE, None).await;
        fleet.server.set_script(|_| Behavior::Send);
        let download = fleet.begin(0, 0..33 * CHUNK_LEN).await;
        fleet.server.expire_token();
        download.finish().await;
    });
}

#[test]
fn three_slices_outlast_their_token_while_half_of_the_budget_is_used() {
    with_keys(POOLED, async |fleet, _| {
        let budget = fleet.world.nodes()[0].content.budget();
        let _used = budget.try_reserve(budget.capacity() / 2, Priority::Request).unwrap();
        let download = fleet.begin(0, 0..33 * CHUNK_LEN).await;
        fleet.server.expire_token();
        download.finish().await;
    });
}

#[test]
fn a_resumed_download_of_three_slices_outlasts_its_token() {
    with_trees_and_owners(async |fleet, _| {
        let download = fleet.begin_rest(0, 20 * CHUNK_LEN).await;
        fleet.server.expire_token();
        download.finish().await;
    });
}

#[test]
fn a_seek_in_a_pool_fetches_only_the_starts_of_later_slices() {
    with_keys(POOLED, async |fleet, _| {
        let _paused = fleet.begin_rest(0, CHUNK_LEN).await;
        sleep(10 * SECOND).await;
        let chunks = fleet.server.sent_bytes() / CHUNK_LEN;
        assert!(chunks <= 12, "{chunks} chunks");
    });
}

#[test]
fn nodes_fetch_their_own_spans_and_share_them_later() {
    with_trees(async |fleet, _| {
        let quarter = |index: usize| LENGTH / 4 * index as u64..LENGTH / 4 * (index as u64 + 1);
        join_all((0..4).map(|node| fleet.download(node, quarter(node)))).await;
        assert!(fleet.world.nodes().iter().all(|node| node.content.counters().sent_bytes == 0));
        sleep(5 * SECOND).await;
        join_all((0..4).map(|node| fleet.download(node, quarter(3 - node)))).await;
        assert!(fleet.origin_copies() < 1.1, "{} copies", fleet.origin_copies());
    });
}

/// The pauses between the reads vary, because a node counts as reading for half a second after its last request.
#[test]
fn short_gaps_come_from_the_fetcher_of_their_span() {
    const QUARTER: u64 = 14 * CHUNK_LEN;
    for max_pause in [Duration::ZERO, SECOND / 2, 2 * SECOND] {
        with_trees(async |fleet, mut random| {
            let footer = LENGTH - 5..LENGTH;
            let reads = [
                (0, footer.clone()),
                (1, footer),
                (0, 0..QUARTER),
                (1, QUARTER..2 * QUARTER),
                (0, 2 * QUARTER..3 * QUARTER),
                (1, 3 * QUARTER..4 * QUARTER),
                (0, QUARTER + CHUNK_LEN..2 * QUARTER - CHUNK_LEN),
                (0, 0..LENGTH),
                (1, 0..LENGTH),
            ];
            for (node, range) in reads {
                fleet.download(node, range).await;
                sleep(max_pause.mul_f64(random.f64())).await;
            }
            assert_eq!(fleet.server.sent_bytes(), LENGTH);
        });
    }
}

#[test]
fn a_throttled_download_uses_several_connections() {
    with_trees(async |fleet, _| {
        // One connection needs 47 seconds.
        fleet.server.set_script(|_| Behavior::Throttle(SECOND / 5));
        let time = fleet.download(0, 0..LENGTH).await;
        assert!(
            time < 12 * SECOND && fleet.origin_copies() < 1.1,
            "{time:?}, {} copies",
            fleet.origin_copies()
        );
    });
}

#[test]
fn a_trickling_connection_delays_a_crowd_by_seconds() {
    with_trees_and_owners(async |fleet, mut random| {
        let trickle = Behavior::TrickleAfter(random.u64(1..7 * CHUNK_LEN));
        fleet.server.set_script(move |request| if request.number == 0 { trickle } else { Behavior::Send });
        let time = crowd(fleet, 3).await;
        assert!(time < 15 * SECOND, "{time:?}");
    });
}

#[test]
fn a_retry_with_a_new_token_leaves_a_trickling_connection() {
    with_trees(async |fleet, _| {
        fleet.server.set_script(|_| Behavior::TrickleAfter(CHUNK_LEN));
        drop(fleet.begin(0, 0..LENGTH).await);
        fleet.server.set_script(|_| Behavior::Send);
        fleet.server.expire_token();
        let time = fleet.download(0, 0..LENGTH).await;
        assert!(time < 10 * SECOND, "{time:?}");
    });
}

#[test]
fn a_retry_with_a_new_token_leaves_a_hanging_request_for_the_rest() {
    with_trees(async |fleet, _| {
        fleet.server.set_script(|request| match request.number {
            0 => Behavior::ResetAfter(CHUNK_LEN),
            1 => Behavior::Hang,
            _ => Behavior::Send,
        });
        drop(fleet.begin(0, 0..LENGTH).await);
        sleep(SECOND).await;
        fleet.server.expire_token();
        let time = fleet.download(0, 0..LENGTH).await;
        assert!(time < 10 * SECOND, "{time:?}");
    });
}

#[test]
fn a_slow_origin_gets_few_hedged_requests() {
    with_trees(async |fleet, _| {
        fleet.server.set_script(|_| Behavior::Throttle(4 * SECOND));
        fleet.download(0, 0..20 * CHUNK_LEN).await;
        assert!(fleet.server.requests() <= 3);
    });
}

#[test]
fn a_slow_connection_outlasts_its_token() {
    with_trees(async |fleet, _| {
        fleet.server.set_script(|_| Behavior::Throttle(4 * SECOND));
        let download = fleet.begin(0, 0..4 * CHUNK_LEN).await;
        fleet.server.expire_token();
        download.finish().await;
    });
}

#[test]
fn a_hanging_request_for_the_rest_is_repeated() {
    with_trees_and_owners(async |fleet, _| {
        fleet.server.set_script(|request| match request.repetition {
            0 => Behavior::ResetAfter(CHUNK_LEN),
            1 => Behavior::Hang,
            _ => Behavior::Send,
        });
        let time = crowd(fleet, 2).await;
        assert!(time < 15 * SECOND, "{time:?}");
    });
}

#[test]
fn a_download_outlasts_twenty_seconds_of_errors() {
    for error in [Behavior::Fail, Behavior::ResetAfter(0)] {
        with_trees_and_owners(async |fleet, _| {
            fleet.server.set_script(|_| Behavior::ResetAfter(5 * CHUNK_LEN));
            let download = fleet.begin(0, 0..LENGTH).await;
            let end = Instant::now() + 20 * SECOND;
            fleet.server.set_script(move |_| if Instant::now() < end { error } else { Behavior::Send });
            download.finish().await;
        });
    }
}

#[test]
fn a_download_fails_as_soon_as_its_retries_are_used_up() {
    with_trees(async |fleet, _| {
        fleet.server.set_script(|_| Behavior::ResetAfter(5 * CHUNK_LEN));
        let download = fleet.begin(0, 0..LENGTH).await;
        fleet.server.set_script(|_| Behavior::ResetAfter(0));
        let began = Instant::now();
        assert!(axum::body::to_bytes(download.response.into_body(), usize::MAX).await.is_err());
        assert!(began.elapsed() < 35 * SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn cached_ranges_do_not_cut_a_download_whose_token_expires() {
    for longest in [CHUNK_LEN / 2, 12 * CHUNK_LEN] {
        with_trees(async |fleet, mut random| {
            for start in [0, random.u64(..LENGTH / 2), random.u64(..LENGTH / 2)] {
                fleet.download(0, start..start + random.u64(1..longest)).await;
            }
            let download = fleet.begin(0, 0..LENGTH).await;
            fleet.server.expire_token();
            download.finish().await;
        });
    }
}

#[test]
fn more_gaps_than_connections_do_not_cut_a_download_whose_token_expires() {
    with_trees(async |fleet, _| {
        for start in (0..24).map(|index| 2 * index * CHUNK_LEN) {
            fleet.download(0, start..start + CHUNK_LEN).await;
        }
        let download = fleet.begin(0, 0..LENGTH).await;
        fleet.server.expire_token();
        download.finish().await;
    });
}

#[test]
fn a_range_that_is_cached_meanwhile_does_not_cut_a_download() {
    with_trees(async |fleet, _| {
        let download = fleet.begin(0, 0..LENGTH).await;
        fleet.download(0, 30 * CHUNK_LEN..40 * CHUNK_LEN).await;
        fleet.server.expire_token();
        download.finish().await;
    });
}

#[test]
fn a_transfer_that_ends_during_a_revalidation_does_not_cut_the_download() {
    with_trees_and_owners(async |fleet, _| {
        let range = 0..8 * CHUNK_LEN;
        let first = fleet.begin(0, range.clone()).await;
        fleet.server.set_script(|_| Behavior::Delay(2 * SECOND));
        let leave = async {
            sleep(SECOND).await;
            drop(first);
        };
        let (second, ()) = tokio::join!(fleet.begin(0, range), leave);
        fleet.server.expire_token();
        second.finish().await;
    });
}

#[test]
fn an_eviction_of_borrowed_chunks_does_not_cut_a_download_whose_token_expires() {
    for borrowed in [0..4 * CHUNK_LEN, CHUNK_LEN..4 * CHUNK_LEN] {
        with_keys(POOLED, async |fleet, _| {
            fleet.download(0, borrowed.clone()).await;
            // The owner would continue the first download without the origin.
            fleet.server.expire_token();
            let download = fleet.begin(0, 0..4 * CHUNK_LEN).await;
            fleet.server.expire_token();
            sleep(SECOND).await;
            fleet.world.nodes()[0].disk.evict_memory();
            download.finish().await;
        });
    }
}

#[test]
fn a_replica_with_the_clients_own_validator_does_not_cut_the_download() {
    with_trees_and_owners(async |fleet, _| {
        fleet.server.set_script(|_| Behavior::OtherValidator);
        let head = fleet.request(0, Method::HEAD, LARGE_FILE, None).await;
        let known = head.response.headers()[header::ETAG].clone();
        fleet.server.set_script(|request| match request.number {
            0 => Behavior::ResetAfter(CHUNK_LEN),
            1..8 => Behavior::OtherValidator,
            _ => Behavior::Send,
        });
        let headers = HeaderMap::from_iter([(header::IF_NONE_MATCH, known)]);
        fleet.request_with(0, Method::GET, LARGE_FILE, headers).await.finish().await;
    });
}

#[test]
fn downloads_finish_whatever_fails_after_their_status_line() {
    with_trees_and_owners(async |fleet, mut random| {
        fleet.server.set_script(|_| Behavior::ResetAfter(3 * CHUNK_LEN));
        let ranges =
            [0..LENGTH, 0..LENGTH, random.u64(..LENGTH)..LENGTH, 0..LENGTH, 9..random.u64(10..LENGTH)];
        let mut downloads =
            join_all(ranges.into_iter().enumerate().map(|(node, range)| fleet.begin(node, range))).await;
        let victim = random.usize(..downloads.len());
        let _unread = downloads.remove(victim);
        let lifetime = SECOND.mul_f64(2.0 * random.f64());
        fleet.server.set_script(move |_| match random.u8(..16) {
            0 => Behavior::Hang,
            1 => Behavior::TrickleAfter(random.u64(..8 * CHUNK_LEN)),
            2..4 => Behavior::Fail,
            4..8 => Behavior::OtherValidator,
            _ => Behavior::ResetAfter(random.u64(..32 * CHUNK_LEN)),
        });
        let death = async {
            sleep(lifetime).await;
            fleet.world.pause(victim);
        };
        let (times, ()) = tokio::join!(join_all(downloads.into_iter().map(Download::finish)), death);
        assert!(times.iter().all(|time| *time < 60 * SECOND), "{times:?}");
    });
}
