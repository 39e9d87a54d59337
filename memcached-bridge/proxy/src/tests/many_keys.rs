//! Gets with lines of megabytes.

use super::newer;
use super::rig::{Rig, pool};
use crate::MAX_HELD_LINE;

/// So many keys that are missing, with the five that are there among them.
fn line(verb: &str, keys: usize) -> String {
    let mut line = verb.to_owned();
    for number in 0..keys {
        line += &format!(" missing{number}");
        if number % (keys / 5) == 7 {
            line += &format!(" k{}", number / (keys / 5));
        }
    }
    line + "\r\n"
}

const VALUES: &str = "VALUE k0 0 1\r\n0\r\nVALUE k1 0 1\r\n1\r\nVALUE k2 0 1\r\n2\r\nVALUE k3 0 1\r\n3\r\nVALUE k4 0 1\r\n4\r\n";

fn filled(servers: usize, cache: bool) -> (Rig, crate::ClientId) {
    let (mut rig, client) = Rig::with(pool(servers, cache)).with_client();
    for number in 0..5 {
        assert_eq!(rig.ask(client, format!("set k{number} 0 0 1\r\n{number}\r\n")), "STORED\r\n");
    }
    (rig, client)
}

#[test]
fn a_line_of_megabytes_is_answered_and_not_held() {
    for (servers, cache) in [(1, false), (3, false), (3, true)] {
        let (mut rig, client) = filled(servers, cache);
        for verb in ["get", "gat 0"] {
            let sent = line(verb, 200_000) + "get k1\r\n";
            let mut rest = sent.as_bytes();
            while !rest.is_empty() {
                rest = rig.send(client, rest);
                let held = rig.proxy.clients[client].input.len();
                assert!(held <= MAX_HELD_LINE + (128 << 10), "{held} bytes are held");
                rig.run();
            }
            assert_eq!(rig.take(client), format!("{VALUES}END\r\nVALUE k1 0 1\r\n1\r\nEND\r\n"), "{verb}");
        }
    }
}

#[test]
fn a_gat_of_many_short_keys_does_not_fill_the_table_of_writes() {
    let (mut rig, client) = filled(3, true);
    for keys in [30_000, 100_000] {
        let reply = rig.ask(client, format!("gat 0{} k0 k1 k2 k3 k4\r\n", " x".repeat(keys)));
        assert_eq!(reply, format!("{VALUES}END\r\n"), "{keys} keys");
    }
}

/// Servers close the connection if they get a long line of another verb than `get` and `gets`.
#[test]
fn servers_get_no_long_line_of_gat() {
    for servers in [1, 2] {
        let (mut rig, client) = Rig::new(servers).with_client();
        rig.answer = Some(newer::answer);
        let keys: Vec<String> = (0..1000).map(|number| format!("none-{number}")).collect();
        let reply = rig.ask(client, format!("gat 100 here {} there\r\n", keys.join(" ")));
        let item = |key: &str| {
            format!("VALUE {key} 0 {}\r\n{}\r\n", newer::value_of(key).len(), newer::value_of(key))
        };
        assert_eq!(reply, format!("{}{}END\r\n", item("here"), item("there")));
        let spaces = " ".repeat(3000);
        assert_eq!(rig.ask(client, format!("gat 100{spaces}here\r\n")), item("here") + "END\r\n");
    }
}

#[test]
fn what_goes_wrong_is_said_once_at_the_end() {
    let (mut rig, client) = filled(3, false);
    let long = format!("get k0 {} {} k1\r\nget k2\r\n", "x ".repeat(100_000), "y".repeat(300));
    let refused = "VALUE k0 0 1\r\n0\r\nCLIENT_ERROR bad command line format\r\nVALUE k2 0 1\r\n2\r\nEND\r\n";
    assert_eq!(rig.ask(client, long), refused);
    let endless = format!("get {} k1\r\nget k2\r\n", "y".repeat(300_000));
    assert_eq!(
        rig.ask(client, endless),
        "CLIENT_ERROR bad command line format\r\nVALUE k2 0 1\r\n2\r\nEND\r\n"
    );
    assert_eq!(
        rig.ask(client, format!("gat x {}\r\nmn\r\n", "x ".repeat(100_000))),
        "CLIENT_ERROR invalid exptime argument\r\nMN\r\n"
    );
}
