use std::collections::BTreeMap;
use std::net::IpAddr;

use naming::{Host, HostPort};
use test_kit::random::Random;

use crate::ledger::{Ledger, MAX_NODES, MAX_TOKENS, Refusal, Term};
use crate::message::{Malformed, Message as _, Reply, Request, decode, encode};
use crate::origins::{shareable, shareable_with};
use crate::release::{Addition, BadRelease, Release};
use crate::{BadToken, Id, Token};

const SEEDS: u64 = 300;

fn array<const LEN: usize>(random: &mut Random) -> [u8; LEN] {
    random.bytes(LEN).try_into().unwrap()
}

fn token(random: &mut Random) -> Token {
    let host = match random.below(3) {
        0 => Host::Ip(IpAddr::from(array::<4>(random))),
        1 => Host::Ip(array::<16>(random).into()),
        _ => format!("{}.b", "a".repeat(1 + random.below(20))).parse().unwrap(),
    };
    Token { secret: array(random), pin: array(random), server: host.with_port(random.next() as u16) }
}

/// Changes, removes or adds one byte, or cuts the end off.
fn damage(random: &mut Random, bytes: &[u8]) -> Vec<u8> {
    let (mut bytes, at) = (bytes.to_vec(), random.below(bytes.len()));
    match random.below(4) {
        0 => bytes[at] ^= 1 + random.below(127) as u8,
        1 => drop(bytes.remove(at)),
        2 => bytes.insert(at, b'!' + random.below(94) as u8),
        _ => bytes.truncate(at),
    }
    bytes
}

#[test]
fn the_format_of_a_token_stays() {
    let token = Token { secret: [1; 16], pin: [2; 32], server: "10.0.1.254:6365".parse().unwrap() };
    assert_eq!(token.to_string(), include_str!("../../../cluster-tests/fuzz/seeds/join/token"));
    assert_eq!(format!("{token:?}"), format!("Token({})", token.id()));
    assert_eq!("abcdef.0123456789abcdef".parse::<Token>(), Err(BadToken::Other));
}

#[test]
fn a_token_reads_back_and_a_damaged_one_does_not() {
    for seed in 0..SEEDS {
        let random = &mut Random::new(seed);
        let token = token(random);
        assert_eq!(format!(" {token}\n").parse().as_ref(), Ok(&token), "seed {seed}");
        for _ in 0..20 {
            let text = String::from_utf8(damage(random, token.to_string().as_bytes())).unwrap();
            assert!(text.parse::<Token>().is_err(), "seed {seed}: {text}");
        }
    }
}

#[test]
fn a_damaged_address_is_refused_or_reads_back() {
    for seed in 0..10 * SEEDS {
        let random = &mut Random::new(seed);
        let address = token(random).server;
        assert_eq!(address.to_string().parse().as_ref(), Ok(&address), "seed {seed}");
        let text = String::from_utf8(damage(random, address.to_string().as_bytes())).unwrap();
        if let Ok(read) = text.parse::<HostPort>() {
            assert_eq!(read.socket_address(), text.parse().ok(), "seed {seed}");
            assert_eq!(read.to_string().parse(), Ok(read), "seed {seed}");
        }
    }
}

#[test]
fn messages_read_back_and_damaged_ones_never_give_another_token() {
    let welcome = include_bytes!("../../../cluster-tests/fuzz/seeds/join/welcome");
    let reply: Reply = decode(welcome).unwrap();
    assert_eq!(decode(&encode(&reply)), Ok(reply));
    assert_eq!(decode(br#"{"renew": {"later": 1}}"#), Ok(Request::Renew {}));
    for seed in 0..SEEDS {
        let random = &mut Random::new(seed);
        let sent = token(random);
        let request = Request::Join {
            token: sent.clone(),
            name: "n".repeat(random.below(65)),
            release: Some("0.8.0".to_owned()),
        };
        let bytes = encode(&request);
        assert_eq!(decode(&bytes), Ok(request), "seed {seed}");
        if let Ok(Request::Join { token, .. }) = decode(&damage(random, &bytes)) {
            assert_eq!(token, sent, "seed {seed}");
        }
        _ = decode::<Reply>(&damage(random, welcome));
    }
}

#[test]
fn requests_have_limits() {
    let named = Request::Join { token: token(&mut Random::new(1)), name: "n".repeat(65), release: None };
    assert_eq!(decode::<Request>(&encode(&named)), Err(Malformed));
    let padded = [encode(&Request::Renew {}), vec![b' '; Request::MAX_BYTES]].concat();
    assert_eq!(decode::<Request>(&padded), Err(Malformed));
}

/// Compares the ledger with a plain model, and saves and loads it after each step.
#[test]
fn only_valid_tokens_and_nodes_that_are_not_revoked_get_certificates() {
    for seed in 0..SEEDS / 6 {
        let random = &mut Random::new(seed);
        let (mut ledger, mut now) = (Ledger::default(), 0);
        // Each token with the time until which it works. The first one was never added.
        let mut tokens = vec![(token(random), 0)];
        // By key: the id, the end of its certificates, and whether it is revoked.
        let mut nodes = BTreeMap::new();
        for _ in 0..100 {
            now += random.below(4) as u64;
            let (key, chosen) = (random.below(4) as u8, random.below(tokens.len()));
            let term = Term { now, until: now + random.below(60) as u64 };
            let known = nodes.get(&key).copied().filter(|&(_, until, revoked)| revoked || until >= now);
            let (before, is_revoked) = (ledger.clone(), known.is_some_and(|(_, _, revoked)| revoked));
            let (granted, is_expected) = match (random.below(8), known) {
                (0, _) => {
                    let (new, expires) = (token(random), now + random.below(80) as u64);
                    ledger.add_token(&new, now, expires).unwrap();
                    tokens.push((new, expires));
                    continue;
                }
                (1, _) => {
                    assert_eq!(
                        ledger.revoke_token(&tokens[chosen].0.id()).is_ok(),
                        chosen > 0,
                        "seed {seed}"
                    );
                    tokens[chosen].1 = 0;
                    continue;
                }
                (2, Some((node, until, _))) => {
                    ledger.revoke_node(node).unwrap();
                    nodes.insert(key, (node, until, true));
                    continue;
                }
                (3, Some((node, ..))) => (ledger.renew(node, &[key], term).map(|()| node), !is_revoked),
                (4, Some((node, ..))) => (ledger.renew(node, b"another key", term).map(|()| node), false),
                _ => (
                    ledger.join(&tokens[chosen].0, &[key], None, "n", term),
                    now < tokens[chosen].1 && !is_revoked,
                ),
            };
            assert_eq!(granted.is_ok(), is_expected, "seed {seed}: {granted:?}");
            let Ok(node) = granted else {
                assert_eq!(ledger, before, "seed {seed}");
                continue;
            };
            assert!(nodes.iter().all(|(other, (id, ..))| (*other == key) == (*id == node)), "seed {seed}");
            nodes.insert(key, (node, known.map_or(0, |(_, until, _)| until).max(term.until), false));
            ledger = serde_json::from_str(&serde_json::to_string(&ledger).unwrap()).unwrap();
        }
    }
}

#[test]
fn a_full_ledger_refuses_until_something_expires() {
    let (random, mut ledger) = (&mut Random::new(1), Ledger::default());
    let first = token(random);
    ledger.add_token(&first, 0, 100).unwrap();
    (1..MAX_TOKENS).for_each(|_| ledger.add_token(&token(random), 0, 10).unwrap());
    assert_eq!(ledger.add_token(&token(random), 9, 20), Err(Refusal::TooManyTokens));
    ledger.add_token(&token(random), 10, 20).unwrap();
    assert_eq!(ledger.tokens.len(), MAX_TOKENS);

    let join =
        |key: u8, now, ledger: &mut Ledger| ledger.join(&first, &[key], None, "n", Term { now, until: 50 });
    let node = join(1, 0, &mut ledger).unwrap();
    let record = ledger.nodes[&Id(node)].clone();
    let others = (1..MAX_NODES as u64).filter_map(naming::NodeId::new);
    ledger.nodes.extend(others.map(|node| (Id(node), record.clone())));
    assert_eq!(join(2, 50, &mut ledger), Err(Refusal::TooManyNodes));
    assert_eq!(join(1, 50, &mut ledger), Ok(node));
    join(2, 51, &mut ledger).unwrap();
    assert_eq!(ledger.nodes.len(), 1);
}

#[test]
fn origins_lose_what_is_local_and_those_with_secrets_stay() {
    let shared = |keys: &str| shareable(&format!("name = 'a'\n{keys}").parse().unwrap());
    let public = "url = 'https://hub.example/'\nkind = 'registry'\nproxy = 'none'\nlinks = ['https://cdn.example']\ngrace_s = 5";
    let local = "listen = '10.0.0.1:5000'\nintercept = true\ntls = { key = '/etc/key' }\npath = '/etc'";
    assert_eq!(shared(&format!("{public}\n{local}")), Some(format!("name = 'a'\n{public}").parse().unwrap()));
    for keys in [
        "path = '/srv/models'",
        "url = 'https://user:password@hub.example/'",
        "url = 'https://hub.example/?sig=secret'",
        "url = 'http://127.0.0.1:5000/'",
        "url = 'http://[::1]/'",
        "url = 'http://LocalHost:5000/'",
        "url = 5",
        "url = 'https://hub.example/'\nlinks = ['https://token@cdn.example']",
        "url = 'https://hub.example/'\nproxy = 'http://user:password@proxy.example:3128'",
        "url = 'https://hub.example/'\nproxy = 'http://127.0.0.1:3128'",
        "url = 'https://hub.example/'\nkind = { nested = 1 }",
    ] {
        assert_eq!(shared(keys), None, "{keys}");
    }
}

#[test]
fn a_joining_node_gets_no_copy_that_would_lack_the_client_ca() {
    let release = Release::of_joining_node(Some(env!("CARGO_PKG_VERSION"))).unwrap();
    for (tls, is_copied) in [("key = '/key'", true), ("key = '/key', client_ca = '/ca'", false)] {
        let origin = format!("name = 'a'\nurl = 'https://hub.example/'\ntls = {{ {tls} }}").parse().unwrap();
        assert_eq!(shareable_with(release, &origin).is_some(), is_copied, "{tls}");
    }
}

#[test]
fn a_node_before_the_oldest_peer_may_not_join() {
    for version in [None, Some("0.7.0+0b1c4bfa"), Some("unknown")] {
        assert!(
            Release::of_joining_node(version).unwrap_err().contains("install release 0.8.0"),
            "{version:?}"
        );
    }
    assert_eq!(Release::of_joining_node(Some("0.8.0+c6a17a88")), Ok(Release::OLDEST_PEER));
}

#[test]
fn a_joining_node_gets_no_origin_that_is_too_new_for_it() {
    let older = Release::OLDEST_PEER;
    let current = Release::of_joining_node(Some(env!("CARGO_PKG_VERSION"))).unwrap();
    for (keys, is_old) in
        [("kind = 'pypi'\nimmutable_paths = ['/*']", true), ("stale_if_error = true", false)]
    {
        let origin = format!("name = 'pypi'\nurl = 'https://pypi.org'\n{keys}").parse().unwrap();
        assert_eq!(shareable_with(older, &origin).is_some(), is_old, "{keys}");
        assert_eq!(shareable_with(current, &origin), Some(origin), "{keys}");
    }
}

#[test]
fn releases_are_ordered_by_their_numbers() {
    let release = |text: &str| text.parse::<Release>();
    assert_eq!(release("0.7.0+0b1c4bfa.modified").unwrap().to_string(), "0.7.0");
    assert!(release("0.10.0").unwrap() > release("0.9.1").unwrap());
    for text in ["", "0.7", "0.7.0.1", "0.x.0", "unknown"] {
        assert_eq!(release(text), Err(BadRelease), "{text}");
    }
}

#[test]
fn an_addition_is_found_in_the_inner_tables_of_its_own_list() {
    let addition = Addition { path: "pool.server.zone", word: None, release: "1.0.0".parse().unwrap() };
    let is_used = |list, keys: &str| addition.is_used_by(list, &keys.parse().unwrap());
    assert!(is_used("pool", "server = [{ name = 'a' }, { zone = 'b' }]"));
    assert!(is_used("pool", "server.zone = 'b'"));
    assert!(!is_used("pool", "zone = 'b'\nserver = [{ name = 'a' }]"));
    assert!(!is_used("route", "server.zone = 'b'"));
}

#[test]
fn a_clock_that_is_ahead_drops_no_record_and_a_known_key_keeps_its_id() {
    let mut ledger = Ledger::default();
    let valid = token(&mut Random::new(1));
    ledger.add_token(&valid, 0, 100).unwrap();
    let term = Term { now: 0, until: 50 };
    let first = naming::NodeId::FIRST;
    assert_eq!(ledger.join(&valid, b"first", Some(first), "first", term), Ok(first));
    let other = ledger.join(&valid, b"other", None, "other", term).unwrap();
    ledger.renew(other, b"other", Term { now: 1000, until: 1050 }).unwrap();
    assert_eq!(ledger.nodes[&Id(first)].name.as_deref(), Some("first"));
    assert_eq!(ledger.join(&valid, b"first", None, "first", term), Ok(first));
    assert_eq!(ledger.join(&valid, b"thief", Some(first), "thief", term), Err(Refusal::OtherKey(first)));
}
