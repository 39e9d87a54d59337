//! Text commands that tune what memcached has and this store has not: slab classes, segmented LRU, crawler, watchers.
//!
//! The replies are those of `memcached -W -o no_slab_reassign,no_lru_maintainer`: what cannot be done is refused in memcached's words, and a
//! setting without effect is taken as it is there. But the memory limit is the operator's, not a client's.

use memcached_bridge::protocol::ascii::{is_http, tokens_of, u32_of};

use super::dump::{Classes, Form};

/// The largest memory limit in MiB that memcached takes for one.
const MAX_MEMORY_MIB: u32 = 1_000_000_000;
const MIN_MEMORY_MIB: u32 = 8;
const MAX_CRAWLER_SLEEP_US: u32 = 1_000_000;

const ERROR: &str = "ERROR";
const OK: &str = "OK";
const BAD_FORMAT: &str = "CLIENT_ERROR bad command line format";

/// What to do about a line that is no command of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Reply so, with `\r\n` behind it.
    Line(&'static str),
    /// List all items.
    Dump(Form, Classes),
    /// It was carried out, or refused, and the client wants no reply.
    Silent,
    /// A browser or a proxy speaks HTTP here: close, before its body is read as commands.
    Close,
    /// It is no administrative command either.
    Unknown,
}

/// The answer to `line`, which comes without its end.
pub(super) fn answer(line: &[u8]) -> Answer {
    let tokens = tokens_of(line);
    let Some((&verb, arguments)) = tokens.split_first() else { return Answer::Unknown };
    match verb {
        b"cache_memlimit" if matches!(arguments.len(), 1 | 2) => {
            quietly(arguments, memory_limit(arguments[0]))
        }
        b"slabs" => slabs(arguments),
        b"lru" if !arguments.is_empty() => quietly(arguments, lru(arguments)),
        b"lru_crawler" => lru_crawler(arguments),
        b"watch" => quietly(arguments, "CLIENT_ERROR watch commands not allowed"),
        b"shutdown" => Answer::Line("ERROR: shutdown not enabled"),
        b"refresh_certs" => Answer::Line("Error TLS not enabled"),
        _ if is_http(line) => Answer::Close,
        _ => Answer::Unknown,
    }
}

fn quietly(arguments: &[&[u8]], reply: &'static str) -> Answer {
    match arguments.last() {
        Some(&b"noreply") => Answer::Silent,
        _ => Answer::Line(reply),
    }
}

fn memory_limit(mebibytes: &[u8]) -> &'static str {
    match u32_of(mebibytes) {
        None => ERROR,
        Some(..MIN_MEMORY_MIB) => "MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m",
        Some(MIN_MEMORY_MIB..=MAX_MEMORY_MIB) => "MEMLIMIT_ADJUST_FAILED out of bounds or unable to adjust",
        Some(_) => "MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes",
    }
}

fn slabs(arguments: &[&[u8]]) -> Answer {
    match *arguments {
        [b"reassign", _, _] => Answer::Line("CLIENT_ERROR slab reassignment disabled"),
        [b"automove", b"ratio" | b"freeratio", ratio, ..] if float(ratio).is_some() => quietly(arguments, OK),
        [b"automove", b"ratio" | b"freeratio", ..] => quietly(arguments, ERROR),
        [b"automove", b"window", seconds, ..] => {
            let reply = match u32_of(seconds) {
                Some(3..=1800) => OK,
                Some(_) => "CLIENT_ERROR automove window too low or too high",
                None => BAD_FORMAT,
            };
            quietly(arguments, reply)
        }
        [b"automove", level, ..] => {
            let reply = match u32_of(level) {
                Some(0..=2) => OK,
                Some(_) => ERROR,
                None => BAD_FORMAT,
            };
            quietly(arguments, reply)
        }
        _ => Answer::Line(ERROR),
    }
}

fn lru(arguments: &[&[u8]]) -> &'static str {
    let [b"tune", hot_percent, warm_percent, hot_factor, warm_factor, ..] = arguments else { return ERROR };
    let percents = (u32_of(hot_percent), u32_of(warm_percent));
    let ((Some(hot), Some(warm)), Some(hot_factor), Some(warm_factor)) =
        (percents, float(hot_factor), float(warm_factor))
    else {
        return ERROR;
    };
    if hot.wrapping_add(warm) > 80 {
        return "ERROR hot and warm pcts must not exceed 80";
    }
    if hot_factor <= 0.0 || warm_factor <= 0.0 {
        return "ERROR hot/warm age factors must be greater than 0";
    }
    OK
}

fn lru_crawler(arguments: &[&[u8]]) -> Answer {
    let dump = |form, classes| match Classes::read(classes) {
        Ok(classes) => Answer::Dump(form, classes),
        Err(refusal) => Answer::Line(refusal),
    };
    Answer::Line(match *arguments {
        [b"metadump", classes] => return dump(Form::Metadump, classes),
        [b"mgdump", classes] => return dump(Form::Mgdump, classes),
        // Items that have ended are removed all the time.
        [b"crawl", classes] => Classes::read(classes).map_or_else(|refusal| refusal, |_| OK),
        [b"tocrawl", items] if u32_of(items).is_some() => OK,
        [b"sleep", microseconds] => match u32_of(microseconds) {
            Some(0..=MAX_CRAWLER_SLEEP_US) => OK,
            Some(_) => "CLIENT_ERROR sleep must be one second or less",
            None => BAD_FORMAT,
        },
        [b"tocrawl", _] => BAD_FORMAT,
        // It runs already.
        [b"enable"] => "ERROR failed to start lru crawler thread",
        [b"disable"] => OK,
        _ => ERROR,
    })
}

fn float(token: &[u8]) -> Option<f64> {
    std::str::from_utf8(token).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `memcached -W -o no_slab_reassign,no_lru_maintainer` (1.6.45) answers, but for the differences in this module's documentation.
    #[test]
    fn each_command_is_answered() {
        for (line, expected) in [
            ("cache_memlimit", None),
            ("cache_memlimit 4", Some("MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m")),
            ("cache_memlimit 64", Some("MEMLIMIT_ADJUST_FAILED out of bounds or unable to adjust")),
            ("cache_memlimit 2000000000", Some("MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes")),
            ("cache_memlimit x", Some("ERROR")),
            ("slabs", Some("ERROR")),
            ("slabs reassign 1 2", Some("CLIENT_ERROR slab reassignment disabled")),
            ("slabs automove 1", Some("OK")),
            ("slabs automove 3", Some("ERROR")),
            ("slabs automove x", Some("CLIENT_ERROR bad command line format")),
            ("slabs automove ratio 0.5", Some("OK")),
            ("slabs automove ratio", Some("ERROR")),
            ("slabs automove freeratio 0.01", Some("OK")),
            ("slabs automove window 10", Some("OK")),
            ("slabs automove window 1", Some("CLIENT_ERROR automove window too low or too high")),
            ("lru", None),
            ("lru mode flat", Some("ERROR")),
            ("lru tune 10 20 0.1 2.0", Some("OK")),
            ("lru tune 50 50 0.1 2.0", Some("ERROR hot and warm pcts must not exceed 80")),
            ("lru tune 10 20 0 2.0", Some("ERROR hot/warm age factors must be greater than 0")),
            ("lru_crawler", Some("ERROR")),
            ("lru_crawler crawl all", Some("OK")),
            ("lru_crawler crawl 64", Some("BADCLASS invalid class id")),
            ("lru_crawler metadump", Some("ERROR")),
            ("lru_crawler metadump 0", Some("BADCLASS invalid class id")),
            ("lru_crawler metadump 1,x", Some("BADCLASS invalid class id")),
            ("lru_crawler mgdump ,", Some("NOTSTARTED no items to crawl")),
            ("lru_crawler tocrawl 5", Some("OK")),
            ("lru_crawler tocrawl x", Some("CLIENT_ERROR bad command line format")),
            ("lru_crawler sleep 5000000", Some("CLIENT_ERROR sleep must be one second or less")),
            ("lru_crawler enable", Some("ERROR failed to start lru crawler thread")),
            ("watch", Some("CLIENT_ERROR watch commands not allowed")),
            ("shutdown graceful", Some("ERROR: shutdown not enabled")),
            ("refresh_certs", Some("Error TLS not enabled")),
            ("nonsense", None),
            ("get HTTP/1.1", None),
            ("X HTTP/1.1", None),
            ("version HTTP/1.1", None),
        ] {
            assert_eq!(answer(line.as_bytes()), expected.map_or(Answer::Unknown, Answer::Line), "{line}");
        }
        for (line, form, classes) in [
            ("lru_crawler metadump all", Form::Metadump, Classes::Used),
            ("lru_crawler metadump 3,1", Form::Metadump, Classes::Used),
            ("lru_crawler metadump 3", Form::Metadump, Classes::Empty),
            ("lru_crawler mgdump hash", Form::Mgdump, Classes::Used),
        ] {
            assert_eq!(answer(line.as_bytes()), Answer::Dump(form, classes), "{line}");
        }
        assert_eq!(answer(b"cache_memlimit 64 noreply"), Answer::Silent);
        assert_eq!(answer(b"watch evictions noreply"), Answer::Silent);
        assert_eq!(answer(b"GET / HTTP/1.1"), Answer::Close);
        assert_eq!(answer(b"POST /x HTTP/1.0"), Answer::Close);
        assert_eq!(answer(b""), Answer::Unknown);
    }
}
