//! `smartswitch upgrade` hands the packet path to a new process.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use cluster_tests::memcached::{Command, Encoding, Item, Outcome, TcpClient};
use cluster_tests::rack::{Driver, Form, Rack, VIP, smartswitch_binary};
use cluster_tests::wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Flow, RESEND_INTERVAL, SYSLOG, builder, counter, edit_config, has_vip, rack, wait_functions};
use crate::support::{IN_TIME, get, pool_client, set};

/// Returns the id of the new process, or the command's error.
pub(super) fn upgrade(rack: &Rack) -> Result<i32, String> {
    let binary = smartswitch_binary().unwrap();
    let output =
        rack.switch_host().exec(binary.to_str().unwrap(), &["upgrade"]).map_err(|error| error.to_string())?;
    let (_, rest) = output.split_once("as process ").unwrap();
    Ok(rest.split(|letter: char| !letter.is_ascii_digit()).next().unwrap().parse().unwrap())
}

fn veths(rack: &Rack) -> usize {
    rack.switch_host().exec("ip", &["link"]).unwrap().matches(": ssw").count()
}

/// Returns the number of files with DPDK's memory that a process has open.
fn memory_files(process: i32) -> usize {
    let files = std::fs::read_dir(format!("/proc/{process}/fd")).unwrap().flatten();
    let targets = files.filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.filter(|target| target.to_string_lossy().contains("memfd:")).count()
}

/// Writes a key by UDP and TCP in turn, and reads it by UDP, until `is_done`. A request may be lost, but no reply may be stale.
fn write_and_read(rack: &Rack, rounds: &AtomicU64, is_done: impl Fn() -> bool) {
    let mut udp = pool_client(rack);
    udp.set_deadline(RESEND_INTERVAL);
    while !is_done() {
        let round = rounds.fetch_add(1, Ordering::Relaxed);
        let write = Command::Set(Item::new(0, round.to_string()));
        // No new client may be refused. The old process closes its connections, so the write may fail.
        let mut tcp = TcpClient::connect(rack.vip()).unwrap();
        let written = match round % 8 {
            0 => udp
                .execute(Encoding::Text, b"by-udp", &write)
                .ok()
                .flatten()
                .map(|outcome| ("by-udp", outcome)),
            _ => tcp.execute(Encoding::Text, b"by-tcp", &write).ok().map(|outcome| ("by-tcp", outcome)),
        };
        let Some((key, Outcome::Done)) = written else { continue };
        for _ in 0..100 {
            match udp.execute(Encoding::Text, key.as_bytes(), &Command::Get) {
                Ok(Some(read)) => {
                    assert_eq!(read, Outcome::Value { item: Item::new(0, round.to_string()), cas: None })
                }
                _ => break,
            }
        }
    }
}

fn upgrade_under_load(form: Form) {
    let rack = &builder(form).caching().build().unwrap();
    let addresses = rack.switch_host().start("ip", &["monitor", "address"]).unwrap();
    let flow = Flow::to_host(rack, SYSLOG);
    let rounds = &AtomicU64::new(0);
    let last = thread::scope(|scope| {
        let upgrades = scope.spawn(|| {
            // The third process needs the names of the first.
            [(); 2].map(|()| {
                wait::until_true("a hit", IN_TIME, || counter(rack, "hits") > 0.0).unwrap();
                let process = upgrade(rack).unwrap();
                wait::until_true("the end of the old veth", IN_TIME, || veths(rack) == 1).unwrap();
                process
            })
        });
        rack.client(0).run(|| write_and_read(rack, rounds, || upgrades.is_finished()));
        upgrades.join().unwrap()[1]
    });
    assert_eq!(memory_files(last), 1);
    assert!(!addresses.output().contains("Deleted"), "{}", addresses.output());
    rack.client(0).run(|| set(&mut pool_client(rack), "after", b"value"));
    assert!(flow.is_filtered());
    wait::until_true("the count of the line", IN_TIME, || counter(rack, "filter_matched") == 1.0).unwrap();

    kill(Pid::from_raw(last), Signal::SIGTERM).unwrap();
    wait::until_true("the end of the VIP and the veth", IN_TIME, || !has_vip(rack) && veths(rack) == 0)
        .unwrap();
}

#[test]
fn a_node_beside_a_bridge_is_upgraded_under_load() {
    upgrade_under_load(Form::BesideBridge);
}

#[test]
fn a_node_at_an_interface_is_upgraded_under_load() {
    upgrade_under_load(Form::Interface);
}

#[test]
fn each_line_arrives_once_while_two_processes_have_programs() {
    let rack = &rack();
    let flow = Flow::across(rack, SYSLOG);
    thread::scope(|scope| {
        let upgrading = scope.spawn(|| upgrade(rack).unwrap());
        for number in (0..).take_while(|_| !upgrading.is_finished()) {
            let line = format!("error {number}");
            flow.send(&line);
            assert_eq!(flow.receive(), line);
        }
    });
    assert!(flow.is_filtered());
}

#[test]
fn a_failed_upgrade_leaves_the_packet_path_working() {
    let rack = rack();
    edit_config(&rack, "[node]", "[node]\nunknown = 1");
    assert!(upgrade(&rack).unwrap_err().contains("the old process goes on serving"));
    wait_functions(&rack);

    // The check knows no Unix sockets, so this fails only after the handover.
    let socket = rack.directory().join("taken");
    let _taken = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let socket = socket.display();
    let pool = format!(
        "[[pool]]\nname = 'more'\nlisten = 'unix:{socket}'\nserver = [{{ name = '127.0.0.1:1' }}]\n[node]"
    );
    edit_config(&rack, "[node]\nunknown = 1", &pool);
    let error = upgrade(&rack).unwrap_err();
    assert!(error.contains("the old binary and configuration serve again"), "{error}");
    wait_functions(&rack);
    assert!(has_vip(&rack));
    wait::until_true("the end of the old veths", IN_TIME, || veths(&rack) == 1).unwrap();
}

#[test]
fn the_built_in_server_keeps_the_items_of_its_disk() {
    let rack = Rack::builder("upgrade").servers(0).driver(Driver::AfXdp).form(Form::Interface);
    let folder = cluster_tests::scratch::Scratch::new("items").unwrap();
    let sections = format!(
        "[embedded]\nlisten = '{VIP}:11211'\nclients = ['10.77.0.0/24']\nmemory = '16MiB'\ndisk = {:?}\ncapacity = '64MiB'\n\
         [[pool]]\nname = 'web'\nstore = 'embedded'\nvip = '{VIP}'\nclients = ['10.77.0.0/24']\n",
        folder.path()
    );
    let rack = rack.configure(move |config| config.more = sections.parse().unwrap()).build().unwrap();
    rack.client(0).run(|| set(&mut pool_client(&rack), "key", b"value"));
    upgrade(&rack).unwrap();
    rack.client(0).run(|| assert_eq!(get(&mut pool_client(&rack), "key").as_deref(), Some(&b"value"[..])));
}

#[test]
fn a_node_with_ports_of_dpdk_needs_a_restart() {
    let rack = Rack::builder("upgrade").driver(Driver::AfXdp).build().unwrap();
    assert!(upgrade(&rack).unwrap_err().contains("restart the node instead"));
}
