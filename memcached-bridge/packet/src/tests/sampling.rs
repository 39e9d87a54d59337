//! The XDP program passes on only a sample of the gets, and a busy worker counts only a sample.

use fabric_dataplane::io::BURST;
use fabric_dataplane::packet::udp4::HEADERS_LEN;
use memcached_bridge::protocol::udp::Frame;

use super::rig::*;
use crate::kernel::SAMPLE;

const THRESHOLDS: [u16; 3] = [2, 3, 8];

fn rig_with_threshold(hot_threshold: u16) -> Rig {
    let mut pool = pool(1, true);
    pool.cache.as_mut().unwrap().hot_threshold = hot_threshold;
    Rig::with(pool)
}

fn get(key: usize) -> Vec<u8> {
    request(CLIENT, Frame::single(1), format!("get key{key}\r\n").as_bytes())
}

/// Returns a get as the XDP program passes it to a worker.
fn sampled_get(key: usize) -> Vec<u8> {
    let mut frame = get(key);
    frame[HEADERS_LEN + 6..][..2].copy_from_slice(&SAMPLE);
    frame
}

fn send_full_burst(rig: &mut Rig, frame: impl Fn(usize) -> Vec<u8>) {
    for slot in 0..BURST {
        assert!(rig.worker.io().arrive(CLIENTS, &frame(slot)));
    }
    rig.step();
}

#[test]
fn a_busy_worker_fetches_a_hot_key_and_no_key_that_is_read_once() {
    for threshold in THRESHOLDS {
        let mut rig = rig_with_threshold(threshold);
        for burst in 0..10 {
            send_full_burst(&mut rig, |slot| get(burst * BURST + slot));
            assert!(rig.take_fill(0).is_none(), "threshold {threshold}");
        }
        send_full_burst(&mut rig, |_| get(0));
        assert!(rig.take_fill(0).is_some(), "threshold {threshold}");
    }
}

#[test]
fn a_sample_of_the_kernel_stands_for_up_to_eight_gets() {
    for (threshold, samples) in [(2, 1), (8, 1), (9, 2), (24, 3)] {
        let mut rig = rig_with_threshold(threshold);
        for sample in 1..=samples {
            rig.arrive(CLIENTS, &sampled_get(0));
            assert_eq!(rig.take_fill(0).is_some(), sample == samples, "threshold {threshold}");
        }
    }
}

#[test]
fn writes_between_the_samples_of_the_kernel_keep_a_key_cold() {
    let mut rig = rig_with_threshold(8);
    rig.arrive(CLIENTS, &sampled_get(0));
    let fill = rig.take_fill(0).unwrap();
    rig.reply(0, &fill, "EN\r\n");
    for round in 0..4 {
        for write in 0..8 {
            rig.ask(round * 8 + write, "delete key0\r\n");
            let asked = rig.sent(server_port(0)).pop().unwrap();
            rig.reply(0, &asked, "NOT_FOUND\r\n");
        }
        rig.arrive(CLIENTS, &sampled_get(0));
        assert!(rig.take_fill(0).is_none(), "round {round}");
    }
}

#[test]
fn a_busy_worker_counts_each_sample_of_the_kernel() {
    let mut rig = rig_with_threshold(16);
    send_full_burst(&mut rig, sampled_get);
    assert_eq!(rig.counter("fills_sent"), 0);
    send_full_burst(&mut rig, sampled_get);
    assert_eq!(rig.counter("fills_sent"), BURST as u64);
}
