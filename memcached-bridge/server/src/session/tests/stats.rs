use super::*;
use crate::session::stats::Listen;

fn ask(server: &Server, command: &str) -> String {
    reply_to(server, &format!("{command}\r\n"))
}

#[test]
fn every_group_ends_and_has_memcacheds_names() {
    let server = server();
    ask(&server, "set k 0 0 1\r\nv");
    ask(&server, "get k -");
    for (command, row) in [
        ("stats", "STAT get_hits 1\r\n"),
        ("stats", "STAT limit_maxbytes 67108864\r\n"),
        ("stats", "STAT auth_cmds 0\r\n"),
        ("stats settings", "STAT item_size_max 1048576\r\n"),
        ("stats settings", "STAT auth_enabled_sasl no\r\n"),
        ("stats items", "STAT items:1:number 1\r\n"),
        ("stats slabs", "STAT 1:get_hits 1\r\n"),
        ("stats slabs", "STAT active_slabs 1\r\n"),
        ("stats slabs", "STAT 1:total_pages 64\r\n"),
        ("stats slabs", "STAT 1:used_chunks 1\r\n"),
        ("stats sizes", "STAT sizes_status disabled\r\n"),
        ("stats conns", ""),
        ("stats detail dump", ""),
    ] {
        let reply = ask(&server, command);
        assert!(reply.contains(row) && reply.ends_with("END\r\n"), "{command}: {reply}");
    }
    for (command, expected) in [
        ("stats reset", "RESET\r\n"),
        ("stats detail", "CLIENT_ERROR usage: stats detail on|off|dump\r\n"),
        ("stats detail off", "OK\r\n"),
        ("stats cachedump 1", "CLIENT_ERROR bad command line\r\n"),
        ("stats cachedump 1 x", "CLIENT_ERROR bad command line format\r\n"),
        ("stats cachedump 64 0", "CLIENT_ERROR Illegal slab id\r\n"),
        ("stats cachedump 2 0", "END\r\n"),
        ("stats nonsense", "ERROR\r\n"),
    ] {
        assert_eq!(ask(&server, command), expected, "{command}");
    }
    assert!(ask(&server, "stats").contains("STAT get_hits 0\r\n"));
    ask(&server, "flush_all\r\nget k");
    assert_eq!(ask(&server, "stats items"), "END\r\n");
    assert_eq!(ask(&server, "stats slabs").lines().next(), Some("STAT active_slabs 0"));
}

#[test]
fn requests_are_counted_by_prefix_while_that_is_on() {
    let server = server();
    ask(
        &server,
        "get off:1\r\nstats detail on\r\nset a:1 0 0 1\r\nv\r\nget a:1 a:2 b\r\ndelete b:1\r\nmg a:1",
    );
    converse(&server, &frames::keyed(0x00, b"a:1"), &[]);
    let expected = "PREFIX a get 3 hit 2 set 1 del 0\r\nPREFIX b get 0 hit 0 set 0 del 1\r\nEND\r\n";
    assert_eq!(ask(&server, "stats detail dump"), expected);
    assert!(ask(&server, "stats settings").contains("STAT detail_enabled yes\r\n"));
    assert_eq!(
        ask(&server, "stats detail off\r\nget a:1\r\nstats detail dump"),
        format!("OK\r\n{}{expected}", "VALUE a:1 0 1\r\nv\r\nEND\r\n")
    );
    assert_eq!(ask(&server, "stats reset\r\nstats detail dump"), "RESET\r\nEND\r\n");
}

#[test]
fn items_are_listed_with_their_length_and_end() {
    // A store this small has one shard, so the order is that of arrival.
    let limits = Limits { memory_bytes: 4 << 20, item_bytes: 1 << 20 };
    let server = Server { store: Store::new(limits), ..server() };
    ask(&server, "set a 0 0 1\r\nv\r\nset b 0 100 2\r\nvv\r\nms Yw== 1 b\r\nv\r\nset d 0 0 0\r\n");
    assert_eq!(
        ask(&server, "stats cachedump 1 0"),
        "ITEM d [0 b; 0 s]\r\nITEM b [2 b; 100 s]\r\nITEM a [1 b; 0 s]\r\nEND\r\n"
    );
    assert_eq!(ask(&server, "stats cachedump 1 1"), "ITEM d [0 b; 0 s]\r\nEND\r\n");
    for number in 0..12_000 {
        ask(&server, &format!("set {number} 0 0 0\r\n"));
    }
    assert_eq!(ask(&server, "stats cachedump 1 0").lines().count(), 10_000 + 1);
}

#[test]
fn open_connections_are_listed_until_they_close() {
    let server = server();
    let at = |seconds: u64| Now { at: fabric_dataplane::time::Nanos(seconds * 1_000_000_000), unix: seconds };
    server.facts.listen.set(Listen { address: ([127, 0, 0, 1], 11211).into(), udp: false }).unwrap();
    let first = server.facts.connections.enter(([10, 0, 0, 1], 4000).into(), at(1));
    let second = server.facts.connections.enter(([10, 0, 0, 2], 4000).into(), at(1));
    second.is_active(at(4));
    drop(first);
    let mut out = Vec::new();
    Session::new().receive(b"stats conns\r\n", &server, at(9), &mut out);
    let expected = "STAT 2:addr tcp:10.0.0.2:4000\r\nSTAT 2:listen_addr tcp:127.0.0.1:11211\r\n\
        STAT 2:state conn_read\r\nSTAT 2:secs_since_last_cmd 5\r\nEND\r\n";
    assert_eq!(String::from_utf8(out).unwrap(), expected);
}

#[test]
fn commands_without_a_meaning_here_have_a_reply() {
    let server = server();
    assert_eq!(ask(&server, "shutdown"), "ERROR: shutdown not enabled\r\n");
    assert_eq!(ask(&server, "cache_memlimit 64 noreply\r\nmn"), "MN\r\n");
    assert_eq!(converse(&server, b"GET / HTTP/1.1\r\nset a 0 0 1\r\n1\r\n", &[]), (Vec::new(), Needs::Close));
}
