//! Lists of all keys.

use std::time::Duration;

use super::newer;
use super::rig::Rig;
use crate::MAX_UNSENT;

const ITEMS: usize = 40_000;

fn list() -> String {
    (0..ITEMS).map(|number| format!("key=k{number} exp=-1 la=5 cas=1 fetch=no\n")).collect()
}

/// A rig whose servers have many keys.
fn rig(servers: usize) -> Rig {
    let mut rig = Rig::new(servers);
    rig.answer = Some(|input| match input {
        b"lru_crawler metadump hash\r\n" => Some((input.len(), (list() + "END\r\n").into_bytes())),
        _ => newer::answer(input),
    });
    rig.step = 100_000;
    rig
}

#[test]
fn the_keys_of_all_servers_are_one_list() {
    let mut one = rig(1);
    let client = one.open();
    assert!(
        one.ask(client, "lru_crawler metadump hash\r\n") == list() + "END\r\n",
        "one server's list is passed on"
    );
    let mut three = rig(3);
    let client = three.open();
    let reply = three.ask(client, "mn\r\nlru_crawler metadump hash\r\nlru_crawler mgdump all\r\nmn\r\n");
    assert_eq!(reply.matches("key=").count(), 3 * ITEMS);
    let rest = &reply[reply.rfind("fetch=no\n").unwrap()..];
    assert_eq!(rest, format!("fetch=no\nEND\r\nOK\r\n{}EN\r\nMN\r\n", "mg a\r\nmg YiBj b\r\n".repeat(3)));
    assert_eq!(three.open_connections(0), 0, "the connections are closed");
}

#[test]
fn who_reads_a_list_slowly_holds_up_nobody() {
    for servers in [1, 3] {
        let mut rig = rig(servers);
        let (slow, other) = (rig.open(), rig.open());
        rig.deafen(slow);
        rig.send(slow, b"lru_crawler metadump hash\r\n");
        rig.run();
        let held = rig.proxy.clients.context.held_bytes;
        assert!(held < 2 * MAX_UNSENT + servers * rig.step, "{held} bytes are held");
        assert!(rig.ask(other, "get a\r\n").ends_with("END\r\n"));
        rig.hear(slow);
        rig.run();
        let reply = rig.take(slow);
        assert!(
            reply.matches("key=").count() == servers * ITEMS && reply.ends_with("END\r\n"),
            "{servers} servers"
        );
        // If its reader is gone, the rest is not read.
        rig.deafen(slow);
        rig.send(slow, b"lru_crawler metadump hash\r\n");
        rig.run();
        rig.proxy.client_closed(slow, rig.now);
        rig.pass(Duration::from_millis(20));
        assert_eq!(rig.proxy.in_flight(), 0);
    }
}

/// Tools read on until the end of the list.
#[test]
fn a_list_with_a_part_missing_ends_the_connection() {
    let (mut rig, client) = rig(3).with_client();
    rig.deafen(client);
    rig.send(client, b"lru_crawler metadump hash\r\n");
    rig.run();
    rig.reset(1);
    rig.hear(client);
    rig.run();
    let reply = rig.take(client);
    assert!(
        reply.contains("key=") && reply.ends_with("closed the connection\r\n"),
        "{:?}",
        &reply[reply.len() - 100..]
    );
    assert_eq!(rig.closed, [client]);
}
