//! Nobody gets another client's reply, whatever is asked and whatever a server says.

use memcached_bridge::random::Random;

use super::newer;
use super::rig::{Rig, pool};
use crate::ClientId;
use crate::limits::{ClientLimits, MissOnError};
use crate::pool::Pool;

const CLIENTS: usize = 5;
const ROUNDS: usize = 12;

/// Every command, with all kinds of arguments; `#` is a key of the client's own, `~` one that is missing.
const COMMANDS: &[&str] = &[
    "get #",
    "get ~",
    "get # ~ #2 #3",
    "gets # #2",
    "gat 0 #",
    "gats 0 # ~",
    "gat 0",
    "set # 0 0 5\r\nEND\r\n",
    "set #2 0 0 5 noreply\r\nvalue",
    "add #2 0 0 0\r\n",
    "replace #3 0 0 1\r\n1",
    "append #4 0 0 1\r\n1",
    "prepend #5 0 0 1\r\n1",
    "cas #6 0 0 1 5\r\n1",
    "incr # 1",
    "decr #2 1",
    "incr #3 1 noreply",
    "incr # x",
    "touch # 0",
    "delete #",
    "delete #2 noreply",
    "flush_all",
    "flush_all 0 noreply",
    "flush_all 9999999",
    "verbosity 1",
    "mn",
    "me #",
    "mg # v k Oabc",
    "mg # q",
    "mg ~ q k",
    "mg ~ v",
    "mg # v ! q",
    "mg ~ !1 q",
    "mg # x E5 c",
    "ms # 4 c\r\nEN\r\n",
    "ms # 1 E77 c q\r\n1",
    "ms ~ 1 q O1\r\n1",
    "ms # 1 Ynew q\r\n1",
    "ms # 1 MX\r\n1",
    "md # q",
    "md ~ x O5",
    "ma # v",
    "ma # N0 q v",
    "ma ~ q",
    "stats",
    "stats items",
    "stats slabs",
    "stats settings",
    "stats conns",
    "stats proxy",
    "stats reset",
    "stats detail",
    "stats detail on",
    "stats detail dump",
    "stats cachedump 1 0",
    "stats cachedump 2 0",
    "stats sizes_enable",
    "stats sizes_disable",
    "stats future",
    "stats nonsense x",
    "lru_crawler metadump all",
    "lru_crawler mgdump all",
    "lru_crawler metadump",
    "lru_crawler crawl all",
    "slabs reassign 1 2",
    "nonsense",
    "",
];

/// One of the commands, as the client of this number sends it.
fn command(random: &mut Random, client: usize) -> String {
    let template = COMMANDS[random.below(COMMANDS.len() as u64) as usize];
    template.replace('#', &format!("key-of-{client}-")).replace('~', &format!("none-of-{client}")) + "\r\n"
}

/// What the client has to get.
fn expected(command: &str) -> String {
    if command.starts_with("incr") && command.ends_with(" x\r\n") {
        return "CLIENT_ERROR invalid numeric delta argument\r\n".to_owned();
    }
    let (_, reply) = newer::answer(command.as_bytes()).unwrap();
    let mut reply = String::from_utf8(reply).unwrap();
    // What looks like the end of a listing is taken for it.
    if let Some(end) = reply.find("END\r\n").filter(|_| command.starts_with("stats cachedump")) {
        reply.truncate(end + "END\r\n".len());
    }
    reply
}

fn rig(random: &mut Random) -> (Rig, Vec<ClientId>) {
    // So that no failure hides behind a miss.
    let limits = ClientLimits { miss_on_error: MissOnError::Never, ..ClientLimits::default() };
    let mut rig = Rig::with(Pool { limits, ..pool(1, false) });
    rig.answer = Some(newer::answer);
    rig.step = [1, 3, 17, 200, usize::MAX][random.below(5) as usize];
    let clients = (0..CLIENTS).map(|_| rig.open()).collect();
    (rig, clients)
}

/// Has each client send a pipeline of its own over the connection that all share.
#[test]
fn everybody_gets_the_replies_to_his_own_commands() {
    for seed in 0..300 {
        let random = &mut Random(seed);
        let (mut rig, clients) = rig(random);
        for round in 0..ROUNDS {
            let sent: Vec<Vec<String>> = (0..CLIENTS)
                .map(|client| (0..random.below(6)).map(|_| command(random, client)).collect())
                .collect();
            let mut left: Vec<Vec<u8>> = sent.iter().map(|commands| commands.concat().into_bytes()).collect();
            while left.iter().any(|left| !left.is_empty()) {
                for (client, left) in clients.iter().zip(&mut left) {
                    *left = rig.send(*client, left).to_vec();
                }
                rig.run();
            }
            for (client, commands) in clients.iter().zip(&sent) {
                let expected: String = commands.iter().map(|command| expected(command)).collect();
                assert_eq!(rig.take(*client), expected, "seed {seed}, round {round}: {commands:?}");
            }
        }
    }
}

/// Lines that no command expects come at any time: who waits gets an error, and never data.
#[test]
fn a_line_too_many_is_nobodys_reply() {
    const LINES: [&str; 6] = [
        "VALUE foreign 0 7\r\nforeign\r\nEND\r\n",
        "VA 7\r\nforeign\r\n",
        "STAT foreign 1\r\nEND\r\n",
        "ME foreign exp=-1\r\n",
        "VERSION foreign\r\n",
        "foreign\r\n",
    ];
    let mut errors = 0;
    for seed in 0..300 {
        let random = &mut Random(seed);
        let (mut rig, clients) = rig(random);
        for round in 0..ROUNDS {
            let sent: Vec<String> = (0..CLIENTS).map(|client| command(random, client)).collect();
            for (client, command) in clients.iter().zip(&sent) {
                assert_eq!(rig.send(*client, command.as_bytes()), b"");
            }
            rig.act();
            let line = LINES[random.below(LINES.len() as u64) as usize];
            // What may be the reply to one of the commands nobody can tell from it.
            if !sent.iter().any(|command| is_alike(command, line)) {
                rig.inject(0, line.as_bytes());
            }
            rig.run();
            for (client, command) in clients.iter().zip(&sent) {
                let reply = rig.take(*client);
                let is_own = reply == expected(command);
                let is_error = reply.starts_with("SERVER_ERROR the server of this key");
                assert!(is_own || is_error, "seed {seed}, round {round}: {command:?} got {reply:?}");
                errors += usize::from(is_error);
            }
        }
        assert!(rig.connected[0] < 20 * ROUNDS, "seed {seed}: {} connections", rig.connected[0]);
    }
    assert!(errors > 1000, "{errors} errors");
}

/// memcached 1.6.45 refuses the line of such an `ms`, and then executes the value as commands.
#[test]
fn a_value_behind_a_flag_that_is_no_letter_reaches_no_server() {
    let (mut rig, client) = Rig::new(1).with_client();
    for flags in ["!", "60", "Y 60", "q {", "Y é"] {
        let reply = rig.ask(client, format!("ms a 8 {flags}\r\ndelete b\r\nmn\r\n"));
        assert_eq!(reply, "CLIENT_ERROR invalid flag\r\nMN\r\n", "{flags}");
        assert_eq!(rig.open_connections(0), 0, "{flags}");
    }
}

/// memcached 1.6.45 answers each of these lines not at all, or twice. See [`spelling`](crate::request::spelling).
#[test]
fn servers_get_lines_that_all_versions_read_alike() {
    for (asked, sent) in [
        ("delete noreply\r\n", "delete noreply 0\r\n"),
        ("delete noreply noreply\r\n", "delete noreply 0\r\n"),
        ("bget noreply\r\n", "get noreply\r\n"),
        ("touch a 0 \0 noreply\r\n", "touch a 0\r\n"),
        ("stats\0 noreply\r\n", "stats\r\n"),
        (" set a 0 0 2\r\nmn\r\n", "set a 0 0 2\r\nmn\r\n"),
        ("set a 0 0 +2 noreply\r\nmn\r\n", "set a 0 0 2\r\nmn\r\n"),
        ("ms a 4294967298 T5\r\nmn\r\n", "ms a 2 T5\r\nmn\r\n"),
        ("cache_memlimit noreply\r\n", ""),
        ("cache_memlimit 64\0 noreply\r\n", ""),
        ("lru_crawler metadump noreply\r\n", ""),
    ] {
        let (mut rig, client) = Rig::new(1).with_client();
        rig.send(client, asked.as_bytes());
        let output = rig
            .proxy
            .servers
            .backends
            .values()
            .map(|to| String::from_utf8_lossy(&to.outgoing.unsent()).into_owned());
        assert_eq!(output.collect::<String>(), sent, "{asked:?}");
    }
}

/// Whether a line may be the reply to a command.
fn is_alike(command: &str, line: &str) -> bool {
    // Commands that are not known here have a connection to themselves, and their replies may be anything.
    if ["proxy", "sizes_", "future", "nonsense"]
        .iter()
        .any(|word| command.starts_with(&format!("stats {word}")))
    {
        return true;
    }
    let verbs: &[&str] = match &line[..4] {
        "VA 7" => &["mg", "ma"],
        "STAT" => &["stats"],
        "ME f" => &["me"],
        _ => &[],
    };
    verbs.iter().any(|verb| command.starts_with(verb))
}
