//! A server with the replies of memcached 1.6.45, and some that later versions might have. A reply depends on its command alone, so
//! that everybody knows what everybody else has to get.

/// Values hold what looks like replies, and the key: so a value that reaches the wrong client shows.
pub(super) fn value_of(key: &str) -> String {
    format!("END\r\nVALUE of {key} 0 1\r\n")
}

/// Answers the command at the front of `input`, if it is all there. See [`Answer`](super::rig::Answer).
pub(super) fn answer(input: &[u8]) -> Option<(usize, Vec<u8>)> {
    let end = input.iter().position(|&byte| byte == b'\n')? + 1;
    let line = std::str::from_utf8(&input[..end]).unwrap().trim_end();
    // memcached closes the connection if a longer line does not come at once.
    assert!(end <= 2049 || line.starts_with("get"), "{end} bytes of {:?}", &line[..20]);
    let words: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
    let is_quiet = words.last() == Some(&"noreply");
    let block = match words[..] {
        ["set" | "add" | "replace" | "append" | "prepend" | "cas", _, _, _, len, ..] => Some(len),
        ["ms", _, len, ..] => Some(len),
        _ => None,
    };
    let len = block.map_or(0, |len| len.parse::<usize>().unwrap() + 2);
    input.get(end..end + len)?;
    let reply = if is_quiet { String::new() } else { reply(&words) };
    Some((end + len, reply.into_bytes()))
}

/// Chooses one of several replies by the command's key.
fn one_of(replies: &[&str], key: &str) -> String {
    let sum: usize = key.bytes().map(usize::from).sum();
    format!("{}\r\n", replies[sum % replies.len()])
}

fn reply(words: &[&str]) -> String {
    match *words {
        ["get" | "gets", ref keys @ ..] | ["gat" | "gats", _, ref keys @ ..] => {
            let cas = if words[0].ends_with('s') { " 77" } else { "" };
            let found = keys.iter().filter(|key| !key.starts_with("none"));
            let item = |key: &&str| {
                let value = value_of(key);
                format!("VALUE {key} 0 {}{cas}\r\n{value}\r\n", value.len())
            };
            found.map(item).collect::<String>() + "END\r\n"
        }
        ["set" | "add" | "replace" | "append" | "prepend" | "cas", key, ..] => {
            let refused = "SERVER_ERROR object too large for cache";
            one_of(&["STORED", "NOT_STORED", "EXISTS", "NOT_FOUND", refused], key)
        }
        ["incr" | "decr", key, ..] => one_of(&["18446744073709551615", "NOT_FOUND", "5 "], key),
        ["touch", key, ..] => one_of(&["TOUCHED", "NOT_FOUND"], key),
        ["delete", key, ..] => one_of(&["DELETED", "NOT_FOUND"], key),
        ["flush_all" | "verbosity", ..] => "OK\r\n".to_owned(),
        ["version", ..] => "VERSION 1.6.45\r\n".to_owned(),
        ["mn", ..] => "MN\r\n".to_owned(),
        ["me", key, ..] => format!("ME {key} exp=-1 la=0 cas=5 fetch=no cls=1 size=63 flags=0\r\n"),
        ["mg" | "ms" | "md" | "ma", key, ref flags @ ..] => meta(words[0], key, flags),
        ["stats", ref words @ ..] => statistics(words),
        ["lru_crawler", "metadump", _] => {
            "OK\r\nkey=a exp=-1 la=5 cas=1 fetch=no \nkey=b exp=7 la=5 cas=2 fetch=no \nEND\r\n".to_owned()
        }
        ["lru_crawler", "mgdump", _] => "OK\r\nmg a\r\nmg YiBj b\r\nEN\r\n".to_owned(),
        _ => "ERROR\r\n".to_owned(),
    }
}

fn meta(verb: &str, key: &str, flags: &[&str]) -> String {
    let has = |flag: char| flags.iter().any(|other| other.starts_with(flag));
    let is_miss = key.starts_with("none");
    let code = match verb {
        "mg" if is_miss => "EN",
        "ms" if is_miss => "NS",
        _ if is_miss => "NF",
        "mg" | "ma" if has('v') => "VA",
        _ => "HD",
    };
    let is_usual = if verb == "mg" { is_miss } else { !is_miss };
    if has('q') && is_usual {
        return String::new();
    }
    let value = value_of(key);
    let mut line = code.to_owned();
    if code == "VA" {
        line += &format!(" {}", value.len());
    }
    for flag in flags {
        match flag.as_bytes()[0] {
            b'O' | b'!' => line += &format!(" {flag}"),
            b'k' => line += &format!(" k{key}"),
            b'c' => line += " c5",
            _ => {}
        }
    }
    if code == "VA" { format!("{line}\r\n{value}\r\n") } else { format!("{line}\r\n") }
}

fn statistics(words: &[&str]) -> String {
    let reply = match words {
        ["reset", ..] => "RESET\r\n",
        ["detail", "on" | "off"] => "OK\r\n",
        ["detail", "dump"] => {
            "PREFIX a get 1 hit 1 set 1 del 0\r\nPREFIX b get 1 hit 1 set 1 del 0\r\nEND\r\n"
        }
        ["detail", ..] => "CLIENT_ERROR usage: stats detail on|off|dump\r\n",
        ["cachedump", "1", ..] => "ITEM a [1 b; 0 s]\r\nITEM b\r\nc [1 b; 0 s]\r\nEND\r\n",
        // A key may be anything.
        ["cachedump", ..] => "ITEM a\r\nEND\r\nVALUE foreign 0 1\r\n1\r\nEND\r\n [1 b; 0 s]\r\nEND\r\n",
        ["sizes_enable"] => "STAT sizes_status enabled\r\n",
        ["sizes_disable"] => "",
        ["future"] => "FUTURE a\r\nFUTURE b\r\nEND\r\nFUTURE c\r\n",
        [] | ["items" | "slabs" | "settings" | "conns" | "proxy"] => {
            "STAT a 1\r\nSTAT b:c 2\r\nSTAT d \r\nEND\r\n"
        }
        _ => "ERROR\r\n",
    };
    reply.to_owned()
}
