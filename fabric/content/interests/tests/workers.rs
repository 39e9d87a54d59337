//! Workers of two nodes on one network, with hosts that the test plays.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fabric_dataplane::counters::Published;
use fabric_dataplane::function::WorkerId;
use fabric_dataplane::io::{PacketBuf as _, PortId};
use fabric_dataplane::memory::MemoryIo;
use fabric_dataplane::packet::udp4::{Udp4, Udp4Spec, write_headers};
use fabric_dataplane::packet::{MacAddr, Sum};
use fabric_dataplane::stations::{Stations, StationsConfig};
use fabric_dataplane::time::Nanos;
use fabric_dataplane::worker::{Mailboxes, Worker};
use fabric_interests::function::InterestCounters;
use fabric_interests::host::{QUESTIONS, TIMEOUT};
use fabric_interests::packet::Fields;
use fabric_interests::request::Part;
use fabric_interests::segment::{CHUNK_LEN, SEGMENT_LEN};
use fabric_interests::{Answers, Chunk, Data, Interests, Known, Node, PORT, Question};
use naming::Name;

const CLIENT: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
const CLIENT_PORT: u16 = 0;
const NEIGHBOUR_PORT: u16 = 1;
const SECOND: Duration = Duration::from_secs(1);

/// A node with two ports: one to clients, one to its neighbour.
struct TestNode {
    worker: Worker<MemoryIo>,
    mac: MacAddr,
    address: Ipv4Addr,
    questions: Arc<Mutex<Vec<Vec<u8>>>>,
    answers: Answers,
    published: Arc<Published>,
    now: Nanos,
}

impl TestNode {
    fn new(number: u8) -> Self {
        let (mac, address) = (MacAddr([2, 0, 0, 0, 1, number]), Ipv4Addr::new(10, 0, 0, number));
        let questions: Arc<Mutex<Vec<Vec<u8>>>> = Arc::default();
        let asked = Arc::clone(&questions);
        let ask_host = move |question: &[u8]| {
            let mut questions = asked.lock().expect("no test panics with the lock");
            let has_room = questions.len() < 4;
            if has_room {
                questions.push(question.to_vec());
            }
            has_room
        };
        let node = Node {
            vlan: 0,
            mac,
            address: format!("{address}/24").parse().expect("a network"),
            clients: vec!["10.0.0.0/25".parse().expect("a network")],
        };
        let (answers, published) = (Answers::new(), Published::new::<InterestCounters>());
        let function =
            Interests::new(Arc::new(node), Box::new(ask_host), answers.clone(), Arc::clone(&published));
        let stations = Arc::new(Stations::new(StationsConfig::default()));
        let mailboxes = Mailboxes::new(1, 8);
        let worker =
            Worker::new(WorkerId(0), MemoryIo::new(2), stations, mailboxes, vec![Box::new(function)]);
        Self { worker, mac, address, questions, answers, published, now: Nanos(1) }
    }

    /// Lets a frame arrive, and returns what leaves each port.
    fn pass(&mut self, port: u16, frame: &[u8]) -> Vec<(u16, Vec<u8>)> {
        assert!(self.worker.io().arrive(PortId(port), frame));
        self.wait(Duration::ZERO)
    }

    fn wait(&mut self, time: Duration) -> Vec<(u16, Vec<u8>)> {
        self.now = self.now + time;
        self.worker.step(self.now);
        let mut sent = Vec::new();
        for port in 0..2 {
            while let Some(packet) = self.worker.io().take_sent(PortId(port)) {
                sent.push((port, packet.bytes().to_vec()));
            }
        }
        sent
    }

    /// Answers the last question to the host, and returns what the worker sends then.
    fn host_says(&mut self, known: Known) -> Vec<(u16, Vec<u8>)> {
        self.host_says_for(known, SECOND)
    }

    fn host_says_for(&mut self, known: Known, lifetime: Duration) -> Vec<(u16, Vec<u8>)> {
        let question =
            self.questions.lock().expect("no test panics with the lock").pop().expect("a question");
        assert!(self.answers.send(Question::read(&question).expect("a question").answer(known, lifetime)));
        self.wait(Duration::from_millis(1))
    }

    /// Takes the questions to the host, and returns the parts that they ask for.
    fn take_questions(&self) -> Vec<Part> {
        let mut questions = self.questions.lock().expect("no test panics with the lock");
        questions
            .drain(..)
            .map(|question| Question::read(&question).expect("a question").subject.part)
            .collect()
    }

    /// Lets a client ask for a name, and returns what the worker sends.
    fn ask(&mut self, name: &str) -> Vec<(u16, Vec<u8>)> {
        self.pass(CLIENT_PORT, &self.interest_for(ADDRESS, name))
    }

    fn count(&mut self, counter: &str) -> u64 {
        self.worker.publish();
        self.published.read().find(|(name, ..)| *name == counter).expect("a counter").2
    }

    /// An Interest of a client for `/files/a`.
    fn interest(&self, client: Ipv4Addr) -> Vec<u8> {
        self.interest_for(client, "/files/a")
    }

    fn interest_for(&self, client: Ipv4Addr, name: &str) -> Vec<u8> {
        let mut encoded = Vec::new();
        name.parse::<Name>().expect("a name").as_name().write_tlv(&mut encoded);
        let payload = [&[5, encoded.len() as u8 + 6][..], &encoded, &[0x0a, 4, 1, 2, 3, 4]].concat();
        let spec = Udp4Spec {
            dst_mac: self.mac,
            src_mac: CLIENT,
            vlan: 0,
            src: client.into(),
            dst: self.address.into(),
            src_port: 4000,
            dst_port: PORT,
            ttl: 64,
            id: 0,
        };
        let mut frame = vec![0; spec.headers_len() + payload.len()];
        let start = write_headers(&mut frame, &spec, payload.len(), Sum::of(&payload));
        frame[start..].copy_from_slice(&payload);
        frame
    }
}

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

fn packet(name: &str, segment: Option<(u64, u64)>, content: &[u8]) -> Data {
    let name: Name = name.parse().expect("a name");
    Data::new(&Fields { name: name.as_bytes(), segment, freshness: SECOND, content })
        .expect("it fits a packet")
}

fn data() -> Data {
    packet("/files/a", None, b"text")
}

/// Returns a chunk of a file of 4 MiB. Each segment is filled with its own number, modulo 256.
fn chunk(index: u64) -> Chunk {
    let data = (0..CHUNK_LEN as usize / SEGMENT_LEN).map(|segment| [segment as u8; SEGMENT_LEN]);
    let data = data.collect::<Vec<_>>().into_flattened().into();
    Chunk { index, data, file_length: 4 * CHUNK_LEN, freshness: SECOND }
}

/// Returns the packet of a segment of that file.
fn segment(number: u64) -> Vec<u8> {
    packet("/files/a/v=7", Some((number, 4095)), &[number as u8; SEGMENT_LEN]).bytes().to_vec()
}

fn payloads(sent: &[(u16, Vec<u8>)]) -> Vec<Vec<u8>> {
    let payload = |(_, frame): &(u16, Vec<u8>)| {
        let udp = Udp4::parse(frame).filter(|udp| udp.checksums_ok(frame)).expect("a datagram");
        frame[udp.payload..].to_vec()
    };
    sent.iter().map(payload).collect()
}

/// Checks that the only frame sent is the content, from a node to the client.
fn check_answer(sent: &[(u16, Vec<u8>)], port: u16, from: &TestNode, asked: Ipv4Addr) {
    let [(sent_port, frame)] = sent else { panic!("{} frames were sent", sent.len()) };
    let udp = Udp4::parse(frame).expect("a datagram");
    assert!(udp.checksums_ok(frame) && frame.starts_with(&CLIENT.0));
    assert_eq!((*sent_port, &frame[6..12]), (port, &from.mac.0[..]));
    assert_eq!((udp.src, udp.src_port, udp.dst_port), (asked.into(), PORT, 4000));
    assert_eq!(&frame[udp.payload..], data().bytes());
}

#[test]
fn the_host_is_asked_once() {
    let mut node = TestNode::new(254);
    let interest = node.interest(ADDRESS);
    assert_eq!(node.pass(CLIENT_PORT, &interest), []);
    let sent = node.host_says(Known::Data(data()));
    check_answer(&sent, CLIENT_PORT, &node, node.address);
    let sent = node.pass(CLIENT_PORT, &interest);
    check_answer(&sent, CLIENT_PORT, &node, node.address);
    assert_eq!((node.count("answered"), node.count("asked_host")), (2, 1));
    node.wait(Duration::from_secs(1));
    assert_eq!(node.pass(CLIENT_PORT, &interest), [], "the host is asked again after the lifetime");
}

#[test]
fn a_neighbour_answers_the_client_directly() {
    let (mut node, mut neighbour) = (TestNode::new(254), TestNode::new(253));
    // The switch has seen the neighbour.
    node.pass(NEIGHBOUR_PORT, &[&[0xff; 6], &neighbour.mac.0[..], &[0x88, 0xb5]].concat());
    let interest = node.interest(ADDRESS);
    node.pass(CLIENT_PORT, &interest);
    let first = node.host_says(Known::Neighbour(neighbour.mac));
    let second = node.pass(CLIENT_PORT, &interest);
    assert_eq!(first, second);
    let [(NEIGHBOUR_PORT, passed_on)] = &first[..] else { panic!("not passed on: {first:?}") };
    // The neighbour believes that the node has the content. It must not send the Interest back.
    neighbour.pass(NEIGHBOUR_PORT, &[&[0xff; 6], &node.mac.0[..], &[0x88, 0xb5]].concat());
    let own = neighbour.interest(ADDRESS);
    neighbour.pass(CLIENT_PORT, &own);
    neighbour.host_says(Known::Neighbour(node.mac));
    assert_eq!(neighbour.pass(NEIGHBOUR_PORT, passed_on), []);
    let asked = neighbour.questions.lock().expect("no test panics with the lock")[0].clone();
    assert!(!Question::read(&asked).expect("a question").may_pass_on);
    let sent = neighbour.host_says(Known::Data(data()));
    check_answer(&sent, NEIGHBOUR_PORT, &neighbour, node.address);
}

#[test]
fn an_unknown_neighbour_is_not_relied_on() {
    let mut node = TestNode::new(254);
    let interest = node.interest(ADDRESS);
    node.pass(CLIENT_PORT, &interest);
    assert_eq!(node.host_says(Known::Neighbour(MacAddr([2, 0, 0, 0, 1, 9]))), []);
    let sent = node.host_says(Known::Data(data()));
    check_answer(&sent, CLIENT_PORT, &node, node.address);
}

#[test]
fn others_get_nothing_and_damaged_packets_are_counted() {
    let mut node = TestNode::new(254);
    let interest = node.interest(Ipv4Addr::new(10, 0, 0, 200));
    assert_eq!(node.pass(CLIENT_PORT, &interest), []);
    let mut damaged = node.interest(ADDRESS);
    *damaged.last_mut().expect("bytes") ^= 1;
    assert_eq!(node.pass(CLIENT_PORT, &damaged), []);
    assert_eq!((node.count("refused"), node.count("malformed"), node.count("asked_host")), (1, 1, 0));
    // Only frames to the node are its own.
    let mut others = node.interest(ADDRESS);
    others[..6].copy_from_slice(&[2, 0, 0, 0, 0, 7]);
    assert_eq!(node.pass(CLIENT_PORT, &others), [(NEIGHBOUR_PORT, others.clone())]);
    // A busy host costs Interests, which are counted.
    (0..6).for_each(|file| _ = node.ask(&format!("/files/{file}")));
    assert_eq!((node.count("asked_host"), node.count("host_busy")), (4, 2));
}

#[test]
fn missing_content_is_answered_with_a_nack() {
    let mut node = TestNode::new(254);
    let interest = node.interest(ADDRESS);
    node.pass(CLIENT_PORT, &interest);
    let sent = node.host_says(Known::Nothing);
    assert_eq!(sent.len(), 1);
    assert_eq!(sent, node.pass(CLIENT_PORT, &interest));
    // Content with a longer name is only for Interests that allow it.
    node.wait(Duration::from_secs(1));
    node.pass(CLIENT_PORT, &interest);
    assert_eq!(sent, node.host_says(Known::Data(packet("/files/a/v=7", Some((0, 0)), b"text"))));
    assert_eq!((node.count("answered"), node.count("not_found")), (0, 3));
}

#[test]
fn interests_for_a_missing_chunk_wait_together() {
    let mut node = TestNode::new(254);
    for number in 1030..1070 {
        assert_eq!(node.ask(&format!("/files/a/v=7/seg={number}")), []);
    }
    assert_eq!(payloads(&node.host_says(Known::Chunk(chunk(1)))), Vec::from_iter((1030..1070).map(segment)));
    assert_eq!(payloads(&node.ask("/files/a/v=7/seg=2047")), [segment(2047)]);
    assert_eq!((node.count("asked_host"), node.count("waited"), node.count("answered")), (1, 40, 41));
    assert_eq!(node.ask("/files/a/v=8/seg=2047"), [], "another version has chunks of its own");
}

#[test]
fn the_next_chunks_are_requested_once_and_early() {
    let mut node = TestNode::new(254);
    node.ask("/files/a/v=7/seg=0");
    node.host_says(Known::Chunk(chunk(0)));
    assert_eq!(node.take_questions(), []);
    (0..2).for_each(|_| _ = node.ask("/files/a/v=7/seg=1"));
    assert_eq!(node.host_says(Known::Chunk(chunk(2))), []);
    assert_eq!(node.take_questions(), [Part::Chunk(1)]);
    assert_eq!(payloads(&node.ask("/files/a/v=7/seg=2049")), [segment(2049)]);
    assert_eq!(node.take_questions(), [Part::Chunk(3)], "the file ends there");
}

#[test]
fn an_implicit_digest_names_one_packet() {
    let mut node = TestNode::new(254);
    let full_name = |name: &str, packet: &[u8]| {
        let digest = ring::digest::digest(&ring::digest::SHA256, packet);
        let digits = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        format!("{name}/sha256digest={digits}")
    };
    node.ask(&full_name("/files/a/v=7/seg=5", &segment(5)));
    assert_eq!(payloads(&node.host_says(Known::Chunk(chunk(0)))), [segment(5)]);
    node.ask(&full_name("/files/a", data().bytes()));
    assert_eq!(payloads(&node.host_says(Known::Data(data()))), [data().bytes()]);
    node.ask(&full_name("/files/a/v=7/seg=6", &segment(5)));
    node.ask(&full_name("/files/a", b"other"));
    assert_eq!((node.count("answered"), node.count("not_found")), (2, 2));
}

#[test]
fn an_answer_without_a_lifetime_serves_only_those_that_wait() {
    let mut node = TestNode::new(254);
    for (name, known) in [("/files/a", Known::Data(data())), ("/files/a/v=7/seg=1", Known::Chunk(chunk(0)))] {
        node.ask(name);
        assert_eq!(node.host_says_for(known, Duration::ZERO).len(), 1);
        assert_eq!(node.ask(name), []);
        assert_eq!(node.take_questions().len(), 1);
    }
}

#[test]
fn waiting_is_limited_in_size_and_in_time() {
    let mut node = TestNode::new(254);
    (0..2000).for_each(|_| _ = node.ask("/files/a"));
    assert!((1000..2000).contains(&node.count("waited")));
    for file in 0..QUESTIONS {
        node.take_questions();
        node.ask(&format!("/files/{file}"));
    }
    assert_eq!(node.count("asked_host"), QUESTIONS as u64);
    node.wait(2 * TIMEOUT);
    assert_eq!(node.count("host_busy"), 2000 + QUESTIONS as u64);
    node.ask("/files/a");
    assert_eq!(node.host_says(Known::Data(data())).len(), 1);
}

#[test]
fn a_worker_holds_few_chunks_and_the_host_frees_them() {
    let mut node = TestNode::new(254);
    let chunk = chunk(0);
    for version in 0..65 {
        node.ask(&format!("/files/a/v={version}/seg=0"));
        node.host_says(Known::Chunk(chunk.clone()));
    }
    assert_eq!((node.ask("/files/a/v=0/seg=0").len(), node.ask("/files/a/v=1/seg=0").len()), (0, 1));
    node.wait(SECOND);
    assert!(!chunk.data.is_unique());
    node.answers.free_spent();
    assert!(chunk.data.is_unique());
}

#[test]
fn a_signature_is_reused_only_for_the_same_packet() {
    let mut node = TestNode::new(254);
    let first = chunk(0);
    for chunk in [
        first.clone(),
        Chunk { freshness: 2 * SECOND, ..first.clone() },
        Chunk { file_length: CHUNK_LEN, ..first.clone() },
        Chunk { data: vec![9; CHUNK_LEN as usize].into(), ..first },
    ] {
        for version in ["/files/a/v=7", "/files/a/v=8", "/files/b/v=7"] {
            let name: Name = version.parse().expect("a name");
            node.ask(&format!("{version}/seg=5"));
            node.host_says(Known::Chunk(chunk.clone()));
            for number in [5, 1023, 5, 1023] {
                let expected =
                    Data::new(&chunk.segment(name.as_bytes(), number).expect("a segment")).expect("a packet");
                assert_eq!(payloads(&node.ask(&format!("{version}/seg={number}"))), [expected.bytes()]);
            }
        }
        node.wait(SECOND);
    }
}
