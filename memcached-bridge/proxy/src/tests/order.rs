//! Values come in the order of their keys, from wherever they come.

use memcached_bridge::random::Random;

use super::rig::{Rig, pool};

/// Keys on three servers. Every fifth has a value that is larger than what may wait for a client.
const KEYS: usize = 24;

fn value(number: usize) -> String {
    let len = if number.is_multiple_of(5) { 90_000 } else { number * 7 };
    format!("{number}-").repeat(len / 3 + 1)
}

fn item(number: usize) -> String {
    let value = value(number);
    format!("VALUE k{number} 0 {}\r\n{value}\r\n", value.len())
}

/// Gets with missing and repeated keys, some of which the node has in its cache.
#[test]
fn values_come_in_the_order_in_which_they_were_asked_for() {
    for seed in 0..60 {
        let random = &mut Random(seed);
        let mut rig = Rig::with(pool(3, seed % 2 == 0));
        let (client, other) = (rig.open(), rig.open());
        for number in 0..KEYS {
            let value = value(number);
            assert_eq!(
                rig.ask(client, format!("set k{number} 0 0 {}\r\n{value}\r\n", value.len())),
                "STORED\r\n"
            );
        }
        let (mut sent, mut expected) = (String::new(), String::new());
        for _ in 0..12 {
            rig.step = [700, 5000, 100_000, usize::MAX][random.below(4) as usize];
            let verb = if random.chance(20) { "gat 0" } else { "get" };
            let numbers: Vec<usize> =
                (0..1 + random.below(12)).map(|_| random.below(KEYS as u64 + 6) as usize).collect();
            sent += verb;
            numbers.iter().for_each(|number| sent += &format!(" k{number}"));
            sent += "\r\n";
            expected += &numbers
                .iter()
                .filter(|number| **number < KEYS)
                .map(|number| item(*number))
                .collect::<String>();
            expected += "END\r\n";
            if random.chance(60) {
                let request = std::mem::take(&mut sent);
                assert_same(&rig.ask(client, &request), &std::mem::take(&mut expected), seed, &request);
            }
            // Makes some keys hot.
            rig.ask(other, format!("get k{} k1 k5\r\n", random.below(KEYS as u64)));
        }
        assert!(rig.closed.is_empty());
    }
}

fn assert_same(reply: &str, expected: &str, seed: u64, request: &str) {
    let at = reply.bytes().zip(expected.bytes()).take_while(|(one, other)| one == other).count();
    let show = |text: &str| text[at.saturating_sub(60).min(text.len())..text.len().min(at + 60)].to_owned();
    let lens = (reply.len(), expected.len());
    assert!(
        reply == expected,
        "seed {seed}: {request:?}, {lens:?} at {at}: {:?}, not {:?}",
        show(reply),
        show(expected)
    );
}

/// A server that is a proxy itself may answer in another order. Nothing is lost then.
#[test]
fn values_in_another_order_are_passed_on_too() {
    let mut rig = Rig::new(2);
    rig.answer = Some(|input| {
        let end = input.iter().position(|&byte| byte == b'\n')? + 1;
        let line = std::str::from_utf8(&input[..end]).unwrap();
        let keys = line.split_whitespace().skip(1).collect::<Vec<_>>().into_iter().rev();
        let items = keys.map(|key| format!("VALUE {key} 0 1\r\n1\r\n"));
        Some((end, (items.collect::<String>() + "END\r\n").into_bytes()))
    });
    let client = rig.open();
    let keys: Vec<String> = (0..20).map(|number| format!("k{number}")).collect();
    let reply = rig.ask(client, format!("get {}\r\n", keys.join(" ")));
    let mut items: Vec<&str> = reply.lines().filter(|line| line.starts_with("VALUE")).collect();
    items.sort_unstable();
    items.dedup();
    assert_eq!(items.len(), 20, "{reply}");
    assert!(reply.ends_with("END\r\n"));
}

/// Values that wait for their turn stop their connection. Reads of others must not be on it, or they are asked again.
#[test]
fn large_replies_of_two_servers_are_fetched_once() {
    let mut rig = Rig::new(2);
    let clients = [rig.open(), rig.open(), rig.open()];
    let keys = [rig.key_of(0), rig.key_of(1)];
    for key in &keys {
        rig.ask(clients[0], format!("set {key} 0 0 20000\r\n{}\r\n", "v".repeat(20_000)));
    }
    let get = format!("get{}\r\n", format!(" {} {}", keys[0], keys[1]).repeat(20));
    let expected = rig.ask(clients[0], &get);
    for client in clients {
        rig.send(client, get.as_bytes());
    }
    rig.run();
    assert!(clients.iter().all(|client| rig.take(*client) == expected));
    assert_eq!(rig.proxy.servers.pools[0].counters.requests_repeated, 0);
}
