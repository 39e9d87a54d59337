//! The kernel's program beside a worker: what it handles, it handles alike. Its tables are copied into its maps before it runs.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use aya::maps::{Array, HashMap};
use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions, Xdp};
use aya::{Ebpf, EbpfLoader};
use fabric_dataplane::packet::udp4::{HEADERS_LEN, Udp4};
use fabric_dataplane::packet::{MacAddr, ethernet};
use memcached_bridge::hot::kernel::{MAX_SLOTS, SLOT};
use memcached_bridge::protocol::udp::Frame;
use nix::time::{ClockId, clock_gettime};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::rig::*;
use crate::kernel::upkeep::RELOAD_PAUSE;
use crate::kernel::{KernelPool, Memory, PROGRAM, Plan, SAMPLE, station};
use crate::pool::Pool;

const XDP_PASS: u32 = 2;
const XDP_TX: u32 = 3;
const XDP_REDIRECT: u32 = 4;
/// The TC program's verdict for a datagram that needs the worker, if no program follows it.
const TC_UNSPEC: u32 = u32::MAX;
/// The TC program's verdict for a datagram that it leaves to the host.
const TC_OK: u32 = 0;
const TC_REDIRECT: u32 = 7;
/// The interface that test packets come by.
const LOOPBACK: u32 = 1;

struct Kernel {
    loaded: Ebpf,
    memory: Memory,
}

/// A worker and the program for the same pool.
fn both(pool: Pool) -> (Rig, Kernel) {
    let mut plan = Plan::new(1, aya::util::nr_cpus().unwrap().get() as usize, MAX_SLOTS);
    let planned = plan.add(&pool, std::slice::from_ref(&pool)).unwrap();
    let mut loader = EbpfLoader::new();
    for (map, entries) in plan.sizes() {
        loader.map_max_entries(map, entries as u32);
    }
    // The loader wants the object at an address that is a multiple of eight, where a vector begins.
    let object = PROGRAM.to_vec();
    let mut loaded = loader.load(&object).unwrap();
    let program: &mut Xdp = loaded.program_mut("memcached").unwrap().try_into().unwrap();
    program.load().unwrap();
    let program: &mut SchedClassifier = loaded.program_mut("memcached_tc").unwrap().try_into().unwrap();
    program.load().unwrap();
    let words = |count: usize| -> &'static [AtomicU64] {
        Box::leak((0..count).map(|_| AtomicU64::new(0)).collect::<Box<[_]>>())
    };
    let [(_, of_words), (_, slots)] = plan.sizes();
    let memory = Memory { words: words(of_words), values: words(slots * SLOT), pools: words(1024 * 8) };
    let shared = KernelPool::new(&pool, planned, &plan, memory);
    (Rig::with_kernel(pool, Some(shared)), Kernel { loaded, memory })
}

impl Kernel {
    /// Copies the worker's tables.
    fn update(&mut self, rig: &Rig) {
        self.copy::<8>("words", self.memory.words);
        self.copy::<{ SLOT * 8 }>("values", self.memory.values);
        self.copy::<64>("pools", self.memory.pools);
        // The clock comes last: on a busy machine, copying takes longer than a lease.
        self.set_clock(rig);
        self.update_stations();
    }

    fn set_clock(&mut self, rig: &Rig) {
        let monotonic = clock_gettime(ClockId::CLOCK_MONOTONIC).unwrap();
        let monotonic = fabric_dataplane::time::Nanos(0) + monotonic.into();
        // The worker's clock does not advance in this test. An empty word lets its difference to the kernel's clock grow.
        self.memory.words[0].store(0, Ordering::Relaxed);
        self.memory.set_clock(rig.now, monotonic);
        self.copy::<8>("words", &self.memory.words[..1]);
    }

    fn update_stations(&mut self) {
        self.place_stations(LOOPBACK, LOOPBACK + 1);
    }

    /// Stations as they are once the worker has had its frame of each in this second. The program reads the same coarse clock.
    fn place_stations(&mut self, client_interface: u32, server_interface: u32) {
        let now = clock_gettime(ClockId::CLOCK_MONOTONIC_COARSE).unwrap();
        let heard = (now.tv_sec() as u64 * 1_000_000_000 + now.tv_nsec() as u64) >> 30;
        let mut stations: HashMap<_, u64, [u64; 3]> =
            self.loaded.map_mut("stations").unwrap().try_into().unwrap();
        for client in [CLIENT_MAC, NEIGHBOUR_MAC] {
            stations.insert(&station(client, 0), &[client_interface.into(), heard, 0], 0).unwrap();
        }
        for server in 0..4 {
            stations
                .insert(&station(server_mac(server), 0), &[server_interface.into(), heard, 0], 0)
                .unwrap();
        }
    }

    fn copy<const BYTES: usize>(&mut self, map: &str, words: &[AtomicU64]) {
        let mut map: Array<_, [u8; BYTES]> = self.loaded.map_mut(map).unwrap().try_into().unwrap();
        for (index, words) in (0..).zip(words.chunks(BYTES / 8)) {
            let bytes: Vec<u8> =
                words.iter().flat_map(|word| word.load(Ordering::Relaxed).to_ne_bytes()).collect();
            // Zeros are skipped for speed, except among the first words, which a reload clears.
            if index < 64 || bytes.iter().any(|byte| *byte != 0) {
                map.set(index, &<[u8; BYTES]>::try_from(bytes).unwrap(), 0).unwrap();
            }
        }
    }

    /// Returns the station to which the program redirects a frame of the client or of a server.
    fn redirects(&mut self, frame: &[u8]) -> Option<MacAddr> {
        let is_request = frame[6..12] == CLIENT_MAC.0;
        // A second may end just before the program runs.
        (0..2).find_map(|_| {
            self.place_stations(LOOPBACK + u32::from(!is_request), LOOPBACK + u32::from(is_request));
            let (verdict, after) = self.run(frame);
            (verdict == XDP_REDIRECT).then(|| MacAddr(*after.first_chunk().unwrap()))
        })
    }

    /// Runs the TC program. Returns its verdict, and the packet after it.
    fn run_tc(&mut self, frame: &[u8]) -> (u32, Vec<u8>) {
        let program: &mut SchedClassifier =
            self.loaded.program_mut("memcached_tc").unwrap().try_into().unwrap();
        let mut out = vec![0; 4096];
        let options =
            TestRunOptions { data_in: Some(frame), data_out: Some(&mut out), ..TestRunOptions::new() };
        let result = program.test_run(options).unwrap();
        out.truncate(result.data_size_out as usize);
        (result.return_value, out)
    }

    /// Runs the XDP program. Returns its verdict, and the packet after it.
    fn run(&mut self, frame: &[u8]) -> (u32, Vec<u8>) {
        let program: &mut Xdp = self.loaded.program_mut("memcached").unwrap().try_into().unwrap();
        let mut out = vec![0; 4096];
        let options =
            TestRunOptions { data_in: Some(frame), data_out: Some(&mut out), ..TestRunOptions::new() };
        let result = program.test_run(options).unwrap();
        out.truncate(result.data_size_out as usize);
        (result.return_value, out)
    }
}

/// Returns frames with requests, of which many are damaged or cut off.
fn requests() -> impl Strategy<Value = Vec<u8>> {
    let verbs = prop::sample::select(vec!["get", "gets", "ge ", "delete"]);
    let changes = vec((0_usize..90, any::<u8>()), 0..3);
    ("[a-z0-9:]{1,140}", verbs, changes, 0_usize..4).prop_map(|(key, verb, changes, cut)| {
        let mut frame = request(CLIENT, Frame::single(7), format!("{verb} {key}\r\n").as_bytes());
        changes.iter().for_each(|(at, byte)| _ = frame.get_mut(*at).map(|place| *place = *byte));
        frame.truncate(frame.len() - cut);
        frame
    })
}

#[test]
fn root_the_kernel_redirects_only_what_a_worker_redirects() {
    let (mut rig, mut kernel) = both(pool(3, false));
    kernel.update(&rig);
    let redirected = OnceLock::new();
    let handles = |frame: Vec<u8>| {
        // A test takes longer than the program trusts what it knows of stations.
        kernel.update_stations();
        let (verdict, after) = kernel.run(&frame);
        prop_assert!([XDP_PASS, XDP_REDIRECT].contains(&verdict), "{verdict}");
        if verdict == XDP_PASS {
            prop_assert_eq!(after, frame);
            return Ok(());
        }
        _ = redirected.set(());
        rig.arrive(CLIENTS, &frame);
        let sent: Vec<Vec<u8>> = (0..3).flat_map(|server| rig.sent_raw(server_port(server))).collect();
        prop_assert_eq!(sent, [after]);
        Ok(())
    };
    let handles = std::cell::RefCell::new(handles);
    let config = ProptestConfig::with_cases(3000);
    TestRunner::new(config).run(&requests(), |request| handles.borrow_mut()(request)).unwrap();
    assert!(redirected.get().is_some(), "the kernel redirected nothing");
}

/// The TC program gets only frames for the node's MAC address, and sends each back out with that address as its source.
#[test]
fn root_the_kernel_redirects_at_the_tc_hook_only_what_a_worker_redirects() {
    let (mut rig, mut kernel) = both(pool(3, false));
    kernel.update(&rig);
    let redirected = OnceLock::new();
    let handles = |mut frame: Vec<u8>| {
        ethernet::set_source(&mut frame, CLIENT_MAC);
        ethernet::set_destination(&mut frame, NODE_MAC);
        let (verdict, after) = kernel.run_tc(&frame);
        if verdict == TC_UNSPEC {
            prop_assert_eq!(after, frame);
            return Ok(());
        }
        if !Udp4::parse(&frame).unwrap().udp_checksum_ok(&frame) {
            prop_assert_eq!((verdict, after), (TC_OK, frame));
            return Ok(());
        }
        prop_assert_eq!(verdict, TC_REDIRECT);
        _ = redirected.set(());
        rig.arrive(CLIENTS, &frame);
        let mut sent: Vec<Vec<u8>> = (0..3).flat_map(|server| rig.sent_raw(server_port(server))).collect();
        sent.iter_mut().for_each(|frame| ethernet::set_source(frame, NODE_MAC));
        prop_assert_eq!(sent, [after]);
        Ok(())
    };
    let handles = std::cell::RefCell::new(handles);
    let config = ProptestConfig::with_cases(3000);
    TestRunner::new(config).run(&requests(), |request| handles.borrow_mut()(request)).unwrap();
    assert!(redirected.get().is_some(), "the kernel redirected nothing");
}

/// The client is behind the port of the only server.
#[test]
fn root_the_kernel_sends_a_get_back_out_as_a_worker_does() {
    let (mut rig, mut kernel) = both(pool(1, false));
    kernel.update(&rig);
    for (destination, is_sent_back) in [(NODE_MAC, true), (server_mac(0), false), (MacAddr::BROADCAST, false)]
    {
        let mut frame = request(CLIENT, Frame::single(7), b"get key\r\n");
        ethernet::set_source(&mut frame, NEIGHBOUR_MAC);
        ethernet::set_destination(&mut frame, destination);
        // A second may end just before the program runs.
        let sent_back = (0..2).find_map(|_| {
            kernel.place_stations(LOOPBACK, LOOPBACK);
            let (verdict, after) = kernel.run(&frame);
            (verdict != XDP_PASS).then_some((verdict, after))
        });
        rig.arrive(server_port(0), &frame);
        let of_worker = rig.sent_raw(server_port(0)).pop();
        assert_eq!(of_worker.is_some(), is_sent_back, "{destination}");
        if let Some(of_worker) = &of_worker {
            assert_eq!(&kernel.run_tc(&frame).1, of_worker);
        }
        assert_eq!(sent_back, of_worker.map(|frame| (XDP_TX, frame)), "{destination}");
    }
    assert_eq!(kernel.run(&reply_from(server_mac(0), SERVICE)).0, XDP_PASS, "a reply never goes back out");
}

#[test]
fn root_the_kernel_passes_on_samples_of_a_hot_key_and_no_cold_key() {
    for run in [Kernel::run, Kernel::run_tc] {
        check_samples(run, 8, 8);
        check_samples(run, 100, 8);
        check_samples(run, 3, 3);
    }
}

fn check_samples(run: fn(&mut Kernel, &[u8]) -> (u32, Vec<u8>), hot_threshold: u16, gets_per_sample: usize) {
    const ROUNDS: usize = 800;
    let mut pool = pool(1, true);
    pool.cache.as_mut().unwrap().hot_threshold = hot_threshold;
    let (rig, mut kernel) = both(pool);
    kernel.update(&rig);
    let mut is_sampled = |key: &str| {
        kernel.update_stations();
        let (_, after) =
            run(&mut kernel, &request(CLIENT, Frame::single(7), format!("get {key}\r\n").as_bytes()));
        after[HEADERS_LEN + 6..].starts_with(&SAMPLE)
    };
    let mut samples = 0;
    for round in 0..ROUNDS {
        samples += usize::from(is_sampled("hot"));
        for repetition in 1..gets_per_sample {
            assert!(!is_sampled(&format!("cold{round}")), "get {repetition} of key {round}");
        }
    }
    // The end of a second halves the count, and so delays a sample.
    let expected = ROUNDS / gets_per_sample;
    assert!((expected * 4 / 5..=expected).contains(&samples), "threshold {hot_threshold}: {samples}");
}

#[test]
fn root_the_kernel_answers_as_a_worker_does() {
    let (mut rig, mut kernel) = both(pool(1, true));
    // `None` is a cached miss. Its reply is shorter than the request.
    for len in [Some(0), Some(1), Some(2), Some(33), Some(700), None] {
        let key = format!("key-{len:?}");
        if let Some(len) = len {
            rig.heat(&key, &"v".repeat(len), 1, -1);
        } else {
            let fill = rig.cause_fill(&key).expect("hot");
            rig.reply(0, &fill, &format!("EN k{key}\r\n"));
        }
        let frame = request(CLIENT, Frame::single(7), format!("get {key}\r\n").as_bytes());
        kernel.update(&rig);
        // A second may end just before the program runs.
        let mut ran = kernel.run(&frame);
        if ran.0 == XDP_PASS {
            kernel.update_stations();
            ran = kernel.run(&frame);
        }
        let (verdict, after) = ran;
        assert_eq!(verdict, XDP_TX, "{len:?}");
        assert_eq!(kernel.run_tc(&frame), (TC_REDIRECT, after.clone()), "{len:?}");
        let mut damaged = frame.clone();
        damaged[HEADERS_LEN] ^= 1;
        assert_eq!(kernel.run_tc(&damaged), (TC_OK, damaged), "a wrong checksum");
        rig.sent_raw(CLIENTS);
        rig.arrive(CLIENTS, &frame);
        assert_eq!(rig.sent_raw(CLIENTS), [after], "{len:?}");
        // A write voids the value before it leaves.
        rig.ask(8, &format!("set {key} 0 0 1\r\nx\r\n"));
        kernel.update(&rig);
        assert_eq!(kernel.run_tc(&frame), (TC_UNSPEC, frame.clone()));
        assert_eq!(kernel.run(&frame), (XDP_PASS, frame));
    }
}

#[test]
fn root_the_kernel_follows_a_reload() {
    let (mut rig, mut kernel) = both(pool(1, false));
    for (before, after) in [(&[0][..], &[2, 1, 0][..]), (&[2, 1, 0], &[1])] {
        let get = |rig: &Rig, index| {
            request(CLIENT, Frame::single(7), format!("get {}\r\n", rig.key_of(index, 0)).as_bytes())
        };
        kernel.update(&rig);
        assert_eq!(kernel.redirects(&get(&rig, 0)), Some(server_mac(before[0])));
        rig.reload(after);
        rig.state.apply_members(rig.now);
        kernel.update(&rig);
        assert_eq!(kernel.redirects(&get(&rig, 0)), None);
        assert_eq!(kernel.run_tc(&get(&rig, 0)).0, TC_UNSPEC);
        rig.pass(RELOAD_PAUSE);
        rig.state.apply_members(rig.now);
        kernel.update(&rig);
        for (index, server) in after.iter().enumerate() {
            assert_eq!(kernel.redirects(&get(&rig, index)), Some(server_mac(*server)));
        }
        for server in 0..4 {
            let passes = kernel.redirects(&reply_from(server_mac(server), SERVICE)).is_some();
            assert_eq!(passes, after.contains(&server), "the reply of {server} in {after:?}");
        }
    }
}

/// Later datagrams would overtake one that went to the worker.
#[test]
fn root_the_kernel_forwards_a_servers_first_reply_of_a_second() {
    let (rig, mut kernel) = both(pool(1, false));
    kernel.update(&rig);
    kernel.place_stations(LOOPBACK + 1, LOOPBACK);
    let mut stations: HashMap<_, u64, [u64; 3]> =
        kernel.loaded.map_mut("stations").unwrap().try_into().unwrap();
    let server = station(server_mac(0), 0);
    let [interface, heard, pools] = stations.get(&server, 0).unwrap();
    stations.insert(&server, &[interface, heard - 1, pools], 0).unwrap();
    assert_eq!(kernel.run(&reply_from(server_mac(0), SERVICE)).0, XDP_REDIRECT);
}

#[test]
fn root_the_kernel_has_slots_for_the_keys_of_a_large_cache() {
    const KEYS: usize = 2000;
    let mut pool = pool(1, true);
    pool.cache.as_mut().unwrap().capacity_bytes = 16 << 20;
    let (mut rig, mut kernel) = both(pool);
    (0..KEYS).for_each(|number| rig.heat(&format!("{number}-key"), "value", 1, -1));
    kernel.update(&rig);
    let is_answered = |number: &usize| {
        // The worker's clock stands still, and so must that of the program.
        kernel.set_clock(&rig);
        let frame = request(CLIENT, Frame::single(7), format!("get {number}-key\r\n").as_bytes());
        kernel.run_tc(&frame).1.ends_with(b"value\r\nEND\r\n")
    };
    let answered = (0..KEYS).filter(is_answered).count();
    // A key has two possible slots, so a few keys displace each other.
    assert!(answered > KEYS * 9 / 10, "{answered}");
}
