//! `intercept` in pools, origins and `[hdfs]`.

use std::assert_matches;

use node_part::config::Document;

use super::problems;

const CLIENTS: &str = "clients = [\"10.0.1.0/24\"]\n";
const POOL: &str = "[[pool]]\nname = \"web\"\nintercept = true\nclients = [\"10.0.1.0/24\"]\n\
    server = [{ name = \"10.0.9.1:11211\" }, { name = \"b\", address = \"mc2:11211\" }]\n";
const ORIGIN: &str = "[content]\nclients = [\"10.0.1.0/24\"]\n[[origin]]\nname = \"a\"\nintercept = true\nurl = \"http://files/a/\"\n";
const HDFS: &str = "[content]\n[hdfs]\ncluster = \"c\"\nnamenodes = [\"nn1:8020\"]\nintercept = true\n\
    clients = [\"10.0.1.0/24\"]\ndata = \"10.0.1.254:9866\"\n";

#[test]
fn each_server_is_a_pool_with_a_share_of_the_cache() {
    let text = format!("{POOL}coherence = 'node'");
    let config = memcached_part::config::Config::read(&Document::parse("f", &text), None);
    let pools = config
        .pools
        .iter()
        .map(|pool| (&*pool.name, pool.servers.len(), pool.cache.map(|cache| cache.0 >> 20)));
    assert_eq!(Vec::from_iter(pools), [("web@10.0.9.1:11211", 1, Some(8)), ("web@mc2:11211", 1, Some(8))]);
}

#[test]
fn what_cannot_be_intercepted_is_reported() {
    for text in [POOL, ORIGIN, HDFS] {
        assert_eq!(problems(text), [""; 0]);
    }
    for (text, expected) in [
        (POOL.replace(CLIENTS, ""), "intercepts no clients"),
        (ORIGIN.replace(CLIENTS, ""), "intercepts no clients"),
        (POOL.replace(CLIENTS, "").replace("true", "false"), "has no address for clients"),
        (format!("{POOL}listen = \"127.0.0.1:1\"\n"), "`intercept` and `listen` are mutually exclusive"),
        (
            format!("{POOL}[[route]]\nname = \"r\"\nlisten = \"127.0.0.1:1\"\npool = \"web\"\n"),
            "a route cannot use it",
        ),
        (POOL.replace("mc2:11211", "unix:/run/a"), "cannot be intercepted"),
        (POOL.replace("mc2:11211", "[fd00::1]:11211"), "cannot be intercepted"),
        (POOL.replace("mc2", "10.0.9.1"), "twice"),
        (ORIGIN.replace("http:", "https:"), "with `http://`"),
        (ORIGIN.replace("//", "//user:secret@"), "without credentials"),
        (ORIGIN.replace("url = \"http://files/a/\"", "path = \"/srv\""), "for HTTP servers only"),
        (
            format!("{ORIGIN}[[origin]]\nname = \"b\"\nintercept = true\nurl = \"http://Files:80/b/\"\n"),
            "each server only once",
        ),
        (format!("{HDFS}listen = \"0.0.0.0:8020\"\n"), "in place of all"),
        (HDFS.replace("10.0.1.254", "127.0.0.1"), "cannot reach the blocks"),
    ] {
        let found = problems(&text);
        assert_matches!(&found[..], [one] if one.contains(expected), "{expected}: {found:#?}");
    }
}
