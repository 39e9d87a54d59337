//! The output of commands and the log: text of others stays text, and lost output is an error.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use cluster_tests::loopback::free_address;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{
    Node, SMARTSWITCH, agent, assert_has, fresh_directory, said, smartswitch, wait, wait_true,
};

/// Sets a color, clears the screen, reverses the line, and begins another.
const ODD: &str = "a\x1b[31m\u{9b}2J\u{202e}\r\nforged";

#[track_caller]
fn assert_text(output: &str) {
    assert_has(output, &["[31m", "forged"]);
    assert!(!output.contains(['\x1b', '\u{9b}', '\u{202e}', '\r']), "{output:?}");
    assert!(!output.contains("\nforged"), "{output:?}");
}

#[test]
fn commands_show_names_as_text() {
    let place = fresh_directory();
    fs::write(place.join(ODD), "one").unwrap();
    let (file, missing) = (place.join("node.toml"), Value::from(format!("/{ODD}")));
    let text = format!(
        "admin.listen = '127.0.0.1:0'\ncontent.listen = '127.0.0.1:0'\n\
         origin = [{{ name = 'here', path = {place:?} }}, {{ name = 'gone', path = {missing} }}]"
    );
    fs::write(&file, text).unwrap();
    let node = Node::start_file(&file);
    assert_text(&node.run("ls here", 0));
    let json = node.run("ls here --json", 0);
    assert_text(&json);
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()[0]["name"], ODD);
    assert_text(&said(node.command("get -o /dev/null").arg(format!("here/{ODD}")), 0));
    wait("the missing folder", || (node.metric("smartswitch_part_faults") > 0.0).then_some(()));
    assert_text(&node.run("status", 1));
    assert_text(&node.run("top --once --interval 0.05", 0));
    assert_text(&node.run("top --once --interval 0.05 --json", 0));
    let odd = place.join(ODD);
    for command in ["check", "import"] {
        assert_text(&smartswitch(&[command, odd.to_str().unwrap()], 1));
    }
    assert_text(&smartswitch(&["check", "a", ODD], 2));
}

#[test]
fn the_log_has_one_line_of_text_for_each_event() {
    for format in ["text", "json"] {
        let place = fresh_directory();
        let (file, log) = (place.join(ODD), place.join("log"));
        fs::write(&file, "admin.listen = '127.0.0.1:0'\nembedded = { listen = '127.0.0.1:0', clients = [] }")
            .unwrap();
        let options = ["--config", file.to_str().unwrap(), "--log-format", format];
        let node = Node::start_logging(&options, fs::File::create(&log).unwrap().into());
        // The name is in the message of a warning, and then in a field of an error.
        fs::remove_file(file).unwrap();
        node.signal(Signal::SIGHUP);
        let is_complete = |text: &String| text.contains("not reloaded") && text.ends_with('\n');
        let log = wait("the error", || fs::read_to_string(&log).ok().filter(is_complete));
        assert_text(&log);
        assert_eq!(
            log.lines().filter(|line| line.contains("[31m") && line.contains("forged")).count(),
            2,
            "{log}"
        );
        assert!(
            format == "text" || log.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()),
            "{log}"
        );
    }
}

#[test]
fn a_command_fails_if_its_output_is_lost_but_not_for_a_closed_pipe() {
    let place = fresh_directory();
    let file = place.join("node.toml");
    let text = format!(
        "node.data = {:?}\nadmin.listen = '127.0.0.1:0'\ncontent.listen = '127.0.0.1:0'\ndirectory = {{}}\n\
         origin = [{{ name = 'here', path = {place:?} }}]",
        place.join("data")
    );
    fs::write(&file, text).unwrap();
    let full = || fs::File::options().write(true).open("/dev/full").unwrap();
    // The node's log is lost too, which must not end it.
    let node = Node::start_logging(&["--config", file.to_str().unwrap()], full().into());
    node.wait_metric("smartswitch_directory_leads", 1.0);
    let offline = ["--help", "--version", "help get", "config"].map(|words| {
        let mut command = Command::new(SMARTSWITCH);
        command.args(words.split(' '));
        command
    });
    let online = ["status --json", "directory members", "ls here", "get here/node.toml -o -"];
    for mut command in offline.into_iter().chain(online.map(|words| node.command(words))) {
        assert_has(&said(command.stdout(full()), 1), &["cannot write to standard output: No space left"]);
        let (_, closed_pipe) = std::io::pipe().unwrap();
        said(command.stdout(closed_pipe), 0);
    }
    said(node.command("directory watch /node").stdout(full()), 1);
    assert_has(&node.run("get here/node.toml -o /dev/full", 1), &["cannot write /dev/full"]);

    let completions = place.join("bash-completion/completions");
    fs::create_dir_all(&completions).unwrap();
    symlink("/dev/full", completions.join("smartswitch.bash")).unwrap();
    assert_has(&smartswitch(&["generate", place.to_str().unwrap()], 1), &["No space left"]);
}

#[test]
fn a_node_serves_although_its_ready_line_is_lost() {
    let admin = free_address().unwrap().to_string();
    let mut node = Command::new(SMARTSWITCH)
        .args(["run", "--listen", "127.0.0.1:0", "--admin", &admin])
        .stdout(fs::File::options().write(true).open("/dev/full").unwrap())
        .spawn()
        .unwrap();
    let is_healthy = || agent().get(format!("http://{admin}/healthz")).call().is_ok();
    wait_true("the node serves or ends", || is_healthy() || node.try_wait().unwrap().is_some());
    let has_served = is_healthy();
    _ = node.kill();
    node.wait().unwrap();
    assert!(has_served);
}
