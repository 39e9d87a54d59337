//! Interests answered by one core, beside testpmd's `macswap` with the same packets.

use std::error::Error;
use std::fs::File;
use std::io::BufWriter;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_tests::bench::capacity::{self, macswap_mpps, pcap};
use cluster_tests::bench::spread::Spread;
use cluster_tests::load::Zipf;
use cluster_tests::random::Random;
use cluster_tests::scratch::Scratch;
use cluster_tests::wire::{Datagram, Ethernet, Mac, ethertype};
use fabric_dataplane::counters::Published;
use fabric_dataplane::function::{Burst, Context, NetworkFunction};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::MacAddr;
use fabric_interests::function::InterestCounters;
use fabric_interests::{Answers, Chunk, Interests, Node, PORT, Question, Wanted};
use naming::Name;
use serde::Serialize;

/// Interests in the file that is played over and over.
pub(crate) const INTERESTS: usize = 4096;
const FILES: usize = 10_000;
const EXPONENT: f64 = 0.99;
/// Bytes of each file.
const CONTENT: &[u8] = &[b'x'; 32];
const SECONDS: u64 = 2;
/// Maximum number of Interests that may wait for the host.
const MOST_QUESTIONS: u64 = 1 << 20;
const NODE: MacAddr = MacAddr([0x02, 0, 0, 0x77, 0, 0xfe]);
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);

/// Millions of packets a second.
#[derive(Debug, Serialize)]
pub(crate) struct Capacity {
    /// Interests that one core answers. Median.
    pub(crate) hit_mpps: f64,
    /// The same packets with testpmd. Median.
    pub(crate) macswap_mpps: f64,
    pub(crate) of_macswap: Option<Spread>,
}

pub(crate) fn measure(rounds: usize) -> Result<Capacity, Box<dyn Error>> {
    let (zipf, mut random) = (Zipf::new(FILES, EXPONENT), Random::new(99));
    compare(
        &["interests"],
        (0..INTERESTS).map(|_| format!("/files/site/{:05}", zipf.draw(&mut random))),
        rounds,
    )
}

/// Runs in a process of its own.
pub(crate) fn work(file: &Path) -> Result<(), Box<dyn Error>> {
    answer_all(file, Duration::from_secs(3600), |_| (Bytes::from_static(CONTENT), CONTENT.len() as u64))
}

/// Measures testpmd and a hidden `command` of this program in turns, with Interests for `names`.
pub(crate) fn compare(
    command: &[&str],
    names: impl Iterator<Item = String>,
    rounds: usize,
) -> Result<Capacity, Box<dyn Error>> {
    let scratch = Scratch::new("bench-fabric-interests")?;
    let file = scratch.path().join("interests.pcap");
    pcap::write(BufWriter::new(File::create(&file)?), &frames(names)?)?;
    let (mut hits, mut macswap) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        macswap.push(macswap_mpps(&file, SECONDS as usize)?);
        hits.push(capacity::run(&[command, &[&file.display().to_string()]].concat())?);
    }
    let median = |rounds: &[f64]| Spread::of(rounds.iter().copied()).map_or(0.0, |spread| spread.median);
    let of_macswap = Spread::of_ratios(&hits, &macswap);
    Ok(Capacity { hit_mpps: median(&hits), macswap_mpps: median(&macswap), of_macswap })
}

/// Lets a worker answer the Interests of a capture file. Its host `read`s each chunk and the length of its file at once. The worker
/// uses each answer for `lifetime`.
pub(crate) fn answer_all(
    file: &Path,
    lifetime: Duration,
    read: impl Fn(&Wanted<'_>) -> (Bytes, u64) + Send + 'static,
) -> Result<(), Box<dyn Error>> {
    let answers = Answers::new();
    let host = answers.clone();
    let answer = move |question: &[u8]| {
        let question = Question::read(question)?;
        let wanted = question.subject.wanted()?;
        let (data, file_length) = read(&wanted);
        let chunk = Chunk { index: wanted.chunk, data, file_length, freshness: Duration::from_secs(1) };
        Some(question.answer(wanted.answer(wanted.version.unwrap_or(1), chunk)?, lifetime))
    };
    let ask = Box::new(move |question: &[u8]| answer(question).is_some_and(|answer| host.send(answer)));
    let clients = vec!["10.77.0.0/24".parse()?];
    let node = Arc::new(Node { vlan: 0, mac: NODE, address: format!("{ADDRESS}/24").parse()?, clients });
    let counters = Published::new::<InterestCounters>();
    let function = TickEachBurst(Interests::new(node, ask, answers, Arc::clone(&counters)));
    let mpps: f64 = capacity::mpps_of(file, Duration::from_secs(SECONDS), NODE, Box::new(function))?;
    let others: u64 = counters.read().filter(|(name, ..)| *name != "answered").map(|(.., count)| count).sum();
    if others > MOST_QUESTIONS {
        return Err(format!("{others} Interests were not answered at once").into());
    }
    capacity::print(&mpps);
    Ok(())
}

/// Takes the host's answers after each burst. Unlike a client, a capture file does not wait for replies, so its Interests would
/// overflow the pending table before the next tick.
struct TickEachBurst(Interests);

impl<P: PacketBuf> NetworkFunction<P> for TickEachBurst {
    fn process(&mut self, burst: &mut Burst<P>, context: &mut dyn Context<P>) {
        self.0.process(burst, context);
        self.0.tick(context);
    }

    fn publish(&mut self) {
        NetworkFunction::<P>::publish(&mut self.0);
    }
}

/// Interests of sixteen clients, as `python-ndn` sends them.
fn frames(names: impl Iterator<Item = String>) -> Result<Vec<Vec<u8>>, Box<dyn Error>> {
    let mut random = Random::new(99);
    let frame = |(number, name): (usize, String)| {
        let name: Name = name.parse()?;
        let mut interest = Vec::new();
        name.as_name().write_tlv(&mut interest);
        interest.extend([0x0a, 4]);
        interest.extend((number as u32).to_be_bytes());
        interest.extend([0x0c, 2, 0x0f, 0xa0]);
        let client = random.below(16) as u8 + 1;
        let datagram = Datagram {
            from: SocketAddrV4::new(Ipv4Addr::new(10, 77, 0, client), 20_000),
            to: SocketAddrV4::new(ADDRESS, PORT),
            id: number as u16,
            payload: [&[5, interest.len() as u8], &interest[..]].concat(),
        };
        let head = Ethernet { to: Mac(NODE.0), from: Mac([0x02, 0, 0, 0x77, 0, client]), vlan: None };
        Ok(head.frame(ethertype::IPV4, &datagram.packet()))
    };
    names.enumerate().map(frame).collect()
}
