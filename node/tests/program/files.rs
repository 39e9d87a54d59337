//! Files over HTTP, as readers and scripts see them.

use std::process::Command;
use std::thread;
use std::time::Duration;

use crate::support::pair::Pair;
use crate::support::{Node, agent, assert_has, fresh_directory, said, smartswitch, write_config};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use serde_json::Value;

/// Status, body, and a header of a reply.
fn get(url: &str, headers: &[(&str, &str)], header: &str) -> (u16, String, String) {
    let request =
        headers.iter().fold(agent().get(url), |request, (name, value)| request.header(*name, *value));
    let mut response = request.call().unwrap();
    let header = response.headers().get(header).map(|value| value.to_str().unwrap().to_owned());
    (response.status().as_u16(), response.body_mut().read_to_string().unwrap(), header.unwrap_or_default())
}

#[test]
fn a_second_node_serves_the_files_of_the_first() {
    let pair = Pair::start("files", "");
    let content: String = (0..300_000).map(|number| format!("{number}\n")).collect();
    std::fs::create_dir(pair.folder.join("a b")).unwrap();
    std::fs::write(pair.folder.join("a b/numbers.txt"), &content).unwrap();
    let url = format!("{}/shared/a%20b/numbers.txt", pair.files());

    let (status, body, from) = get(&url, &[], "x-cache");
    assert_eq!((status, &from[..], body == content), (200, "origin", true));
    let (_, _, tag) = get(&url, &[], "etag");
    assert_eq!(get(&url, &[("if-none-match", &tag)], "x-cache"), (304, String::new(), String::new()));
    // Over the border of two chunks.
    let range = ("range", "bytes=1048570-1048580");
    let expected = (206, content[1_048_570..=1_048_580].to_owned(), "memory".to_owned());
    assert_eq!(get(&url, &[range], "x-cache"), expected);
    let (status, _, range) = get(&url, &[("range", "bytes=9999999-")], "content-range");
    assert_eq!((status, range), (416, format!("bytes */{}", content.len())));
    assert_eq!(get(&format!("{url}x"), &[], "").0, 404);
    assert_eq!(get(&format!("{}/other/x", pair.files()), &[], "").1, "no node has an origin `other`\n");

    let copy = fresh_directory().join("copy");
    let told = said(pair.second.command("get").args(["shared/a b/numbers.txt", "-o"]).arg(&copy), 0);
    assert_has(&told, &["memory 100 %"]);
    assert!(std::fs::read_to_string(copy).unwrap() == content);
    let json = |command, path| -> Value {
        serde_json::from_str(&said(pair.second.command(command).arg(path), 0)).unwrap()
    };
    let listed = json("ls --json", "shared/a b");
    assert_eq!((&listed[0]["name"], &listed[0]["size"]), (&"numbers.txt".into(), &content.len().into()));
    let found = json("where --json", "shared/a b/numbers.txt");
    assert_eq!((&found["chunks"], &found["origins"][0]), (&2.into(), &"0000000000000001".into()));
    let second = "0000000000000002";
    assert_eq!((&found["copies"][second], &found["in_memory"][1]), (&2.into(), &second.into()));
}

/// Starts two nodes, with `keys` in the folder's `[[origin]]`. The second node has cached `a.txt`, which contains `old`.
fn pair_with_cached_file(name: &str, keys: &str) -> Pair {
    let pair = Pair::start_with_origins(name, "", keys);
    replace_file(&pair, "old");
    assert_eq!(read_file(&pair), (200, "old".to_owned()));
    pair
}

fn replace_file(pair: &Pair, content: &str) {
    std::fs::write(pair.folder.join("next"), content).unwrap();
    std::fs::rename(pair.folder.join("next"), pair.folder.join("a.txt")).unwrap();
}

/// Returns the status and the body of `a.txt` at the second node.
fn read_file(pair: &Pair) -> (u16, String) {
    let (status, body, _) = get(&format!("{}/shared/a.txt", pair.files()), &[], "");
    (status, body)
}

#[test]
fn another_node_notices_at_once_that_a_file_is_replaced_or_deleted() {
    for keys in ["", "stale_if_error = true"] {
        let pair = pair_with_cached_file("file-changed", keys);
        replace_file(&pair, "new");
        assert_eq!(read_file(&pair), (200, "new".to_owned()), "{keys}");
        std::fs::remove_file(pair.folder.join("a.txt")).unwrap();
        assert_eq!(read_file(&pair).0, 404, "{keys}");
    }
}

#[test]
fn another_node_waits_for_a_slow_node_with_the_folder() {
    let pair = pair_with_cached_file("file-slow", "");
    pair.first.signal(Signal::SIGSTOP);
    replace_file(&pair, "new");
    thread::scope(|scope| {
        let reader = scope.spawn(|| read_file(&pair));
        thread::sleep(Duration::from_secs(2));
        pair.first.signal(Signal::SIGCONT);
        assert_eq!(reader.join().unwrap(), (200, "new".to_owned()));
    });
}

#[test]
fn a_cached_file_is_refused_while_the_node_with_the_folder_is_down() {
    let mut pair = pair_with_cached_file("file-refused", "");
    pair.first.stop(Signal::SIGTERM);
    let (status, text) = read_file(&pair);
    assert_eq!(status, 502, "{text}");
    assert_has(&text, &["node", "`stale_if_error = true`"]);
}

#[test]
fn stale_if_error_serves_a_cached_file_while_the_node_with_the_folder_is_down() {
    let mut pair = pair_with_cached_file("file-stale", "stale_if_error = true");
    pair.first.stop(Signal::SIGKILL);
    for _ in 0..2 {
        assert_eq!(read_file(&pair), (200, "old".to_owned()));
    }
}

#[test]
fn remember_s_spares_the_revalidation_of_a_file_in_a_folder() {
    let pair = pair_with_cached_file("file-remembered", "remember_s = 60");
    replace_file(&pair, "new");
    assert_eq!(read_file(&pair), (200, "old".to_owned()));

    let pair = pair_with_cached_file("file-expired", "remember_s = 1");
    replace_file(&pair, "new");
    thread::sleep(Duration::from_secs(1));
    assert_eq!(read_file(&pair), (200, "new".to_owned()));
}

#[test]
fn root_a_folder_is_served_without_a_configuration() {
    // The port for files is fixed, and the node of `make run` may have it.
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    said(Command::new("ip").args(["link", "set", "lo", "up"]), 0);
    let folder = fresh_directory().join("here");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("a<b>.txt"), "hello").unwrap();
    assert_has(&smartswitch(&["run", "--serve", "/"], 1), &["the root folder has no name"]);
    let options = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--serve", folder.to_str().unwrap()];
    let node = Node::start_with(&options);
    let url = format!("http://{}/", node.address("files http://"));
    assert_eq!(get(&format!("{url}here/a%3Cb%3E.txt"), &[], "content-type").1, "hello");
    let (_, page, kind) = get(&format!("{url}here"), &[], "content-type");
    assert!(kind.starts_with("text/html") && page.contains("a&lt;b&gt;.txt"), "{page}");
    assert!(node.metric("smartswitch_content_bytes_total") > 0.0);
}

#[test]
fn where_finds_origins_that_are_called_as_the_roots_of_names() {
    let folder = fresh_directory();
    std::fs::write(folder.join("one.txt"), "one").unwrap();
    let origins =
        ["files", "mc", "docs"].map(|name| format!("[[origin]]\nname = '{name}'\npath = {folder:?}\n"));
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let text = format!(
        "admin.listen = '127.0.0.1:0'\ncontent.listen = '127.0.0.1:0'\n\
         pool = [{{ name = 'web', listen = '127.0.0.1:0', server = [{{ name = 'one', address = '{}' }}] }}]\n",
        server.local_addr().unwrap()
    );
    let node = Node::start_file(&write_config("where", &(text + &origins.concat())));
    for (path, answer) in [
        ("files/one.txt", "/files/one.txt  "),
        ("mc/one.txt", "/mc/one.txt  "),
        ("files/docs/one.txt", "/docs/one.txt  "),
        ("mc/web/key", "one "),
    ] {
        for slash in ["", "/"] {
            let said = node.run(&format!("where {slash}{path}"), 0);
            let after_address =
                said.trim_start_matches("http://127.0.0.1:").trim_start_matches(char::is_numeric);
            assert!(after_address.starts_with(answer), "{slash}{path}: {said}");
        }
    }
    node.run("where files/two.txt", 1);
}
