//! Deploys nodes to Debian hosts on this machine as an operator does: with the package, and the playbooks of `ops/ansible`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod downloads;
mod lab;
mod load;
mod manual;
mod package;
mod prometheus;
mod racks;
mod switch;

use std::net::TcpStream;
use std::time::Duration;

use cluster_tests::wait;
use lab::{Lab, admin, wait_voters};

const DEADLINE: Duration = Duration::from_secs(120);
const HOSTS: usize = 4;

/// Adds a fourth rack. Its node is a switch, and has the bridges for HDFS and Kafka.
const NEW_RACK: &str = r#"
smartswitch:
  children:
    rack4:
      hosts:
        host4:
          ansible_host: 10.77.0.4
          smartswitch_id: "4"
          packet_path_huge_pages: 0   # Containers cannot reserve any.
      vars:
        smartswitch_rack: row2/rack2
        smartswitch_config_rack:
          dataplane:
            cores: [0]
            port:
              - {name: one, device: "net_af_xdp0,iface=port1"}
              - {name: two, device: "net_af_xdp1,iface=port2"}
          hdfs: {cluster: lab, namenodes: ["10.77.0.1:8020"], listen: "10.77.0.4:8020", data: "10.77.0.4:9866", clients: [10.77.0.0/24]}
          kafka:
            brokers: ["10.77.0.1:9092"]
            listen: 10.77.0.4:9092
            clients: [10.77.0.0/24]
            view: [{topic: clicks.errors, source: clicks, where: value.status >= 500}]
"#;
/// Lets the second and the third host share the address 10.77.0.100. The second one has the packet path and a filter at its only interface.
const VIRTUAL_ADDRESS: &str = r#"
pair:
  hosts:
    host2:
      smartswitch_config_host:
        content: {listen: "0.0.0.0:9340"}
        dataplane: {cores: [0], interface: host0}
        filter: [{name: syslog, port: 514, where: severity <= 4}]
    host3:
      smartswitch_config_host: {content: {listen: "0.0.0.0:9340"}}
  vars:
    smartswitch_virtual_address: 10.77.0.100/24
"#;
/// Gives a host a new id.
const NEW_ID: &str = r#"
smartswitch:
  children:
    rack3:
      hosts:
        host3: {smartswitch_id: "5"}
"#;

#[test]
fn long_racks_are_deployed_upgraded_and_repaired() {
    let mut lab = Lab::start(HOSTS);
    lab.pack("first");
    lab.add_inventory("virtual-address.yml", VIRTUAL_ADDRESS);
    lab.play("site.yml", &[]).unwrap();
    wait_voters(|_| true);
    let again = lab.play("site.yml", &[]).unwrap();
    assert!(
        again.len() == 3 && again.values().all(|changed| *changed == 0),
        "a second run changes something: {again:?}"
    );
    a_file_reaches_the_other_racks(&lab);
    prometheus::check_queries();
    // A move of the virtual address would cut the last download.
    let addresses = ["10.77.0.1", "10.77.0.2", "10.77.0.3", "10.77.0.100"];
    downloads::outlast(&lab, &addresses, || an_upgrade_fails_no_request(&lab));
    downloads::outlast(&lab, &addresses, || the_package_upgrades_running_nodes(&lab));

    let processes = lab.processes(1..=3);
    a_broken_configuration_reaches_nobody(&lab);
    assert_eq!(lab.processes(1..=3), processes);
    a_broken_package_stops_at_the_first_node(&lab);
    package::gives_a_working_node(&lab, 4);
    a_new_rack_and_new_certificates(&mut lab);
    assert_eq!(lab.processes(2..=3), processes[1..], "none of this restarts the other nodes");
    let gap = switch::measure_restart(&lab, 4);
    println!("no packets pass a switch that restarts for {gap:?}");
    assert!(gap < Duration::from_secs(8), "{gap:?}");
    a_node_that_cannot_hand_over_is_restarted(&lab);

    a_host_reboots(&lab, 2);
    lab.on(3, "systemctl stop smartswitch && rm -rf /var/lib/smartswitch/*");
    lab.add_inventory("new-id.yml", NEW_ID);
    lab.play("replace.yml", &["-e", "old=3", "-e", "new=5"]).unwrap();
    wait_voters(|voters| !voters.contains(&"0000000000000003"));
    a_backup_is_restored(&lab);
}

fn a_file_reaches_the_other_racks(lab: &Lab) {
    let fetch = || {
        let text = lab.on(3, "curl -s http://10.77.0.3:9340/doc/smartswitch/copyright");
        text.contains("Apache License").then_some(())
    };
    wait::until("a file of another rack", DEADLINE, fetch).unwrap();
    let commands = r"printf 'set a 0 0 1\r\n1\r\nget a\r\nquit\r\n' | nc 10.77.0.1 11212";
    assert_eq!(lab.on(1, commands), "STORED\r\nVALUE a 0 1\r\n1\r\nEND\r\n");
}

/// Upgrades under load. The first run is interrupted after one node, and the second completes it.
fn an_upgrade_fails_no_request(lab: &Lab) {
    let before = lab.processes(1..=3);
    lab.pack("second");
    let mut interrupted = Vec::new();
    // The new process answers requests before systemd knows it.
    let restarted = || lab.processes(1..=1) != before[..1];
    let seen = load::during(lab, || {
        lab.interrupt("site.yml", restarted);
        interrupted = lab.processes(1..=3);
        lab.play("site.yml", &[]).unwrap();
    });
    println!("an upgrade under load: {seen:?}");
    assert!(seen.answered > 0 && seen.failed == 0, "{seen:?}");
    assert!(seen.racks.iter().all(|rack| rack.answered > 0 && rack.failed == 0), "{seen:?}");
    let after = lab.processes(1..=3);
    assert_eq!((&after[0], &before[1..]), (&interrupted[0], &interrupted[1..]), "each node restarts once");
    assert!(before.iter().zip(&after).all(|(before, after)| before != after), "{before:?} {after:?}");
}

fn the_package_upgrades_running_nodes(lab: &Lab) {
    lab.pack("third");
    for host in 1..=3 {
        lab.copy("smartswitch.deb", host);
        lab.on(host, "dpkg --install /tmp/smartswitch.deb");
        assert_runs_installed_binary(lab, host);
    }
}

/// The switch refuses `smartswitch upgrade` with the exit status 3.
fn a_node_that_cannot_hand_over_is_restarted(lab: &Lab) {
    lab.on(4, "cd /usr/bin && cp smartswitch changed && echo >>changed && mv changed smartswitch");
    lab.play("site.yml", &["--limit", "host4"]).unwrap();
    assert_runs_installed_binary(lab, 4);
}

fn assert_runs_installed_binary(lab: &Lab, host: usize) {
    lab.on(host, "cmp /proc/$(systemctl show -p MainPID --value smartswitch)/exe /usr/bin/smartswitch >&2");
}

fn a_broken_configuration_reaches_nobody(lab: &Lab) {
    let broken = r#"{"smartswitch_config_rack": {"embedded": {"memory": "much"}}}"#;
    let message = lab.play("site.yml", &["-e", broken]).unwrap_err();
    assert!(message.contains("`much` is not a valid size"), "{message}");
}

fn a_broken_package_stops_at_the_first_node(lab: &Lab) {
    let package = format!("smartswitch_package={}", lab.pack_broken().display());
    let message = lab.play("site.yml", &["-e", &package]).unwrap_err();
    let last_task = message.rsplit("TASK").next().unwrap();
    assert!(
        last_task.contains("Hand over to a new process") && last_task.contains("fatal: [host1]"),
        "{message}"
    );
    admin(1).get("/healthz/content").unwrap();
}

fn a_new_rack_and_new_certificates(lab: &mut Lab) {
    let expires = || {
        let series = r#"smartswitch_certificate_expires_seconds{section="fabric",file=""} "#;
        let text = admin(2).get("/metrics").unwrap();
        text.lines().find_map(|line| line.strip_prefix(series)?.parse::<f64>().ok()).unwrap()
    };
    let before = expires();
    switch::connect_clients(lab, 4);
    lab.add_inventory("new-rack.yml", NEW_RACK);
    lab.play("site.yml", &["-e", "smartswitch_renew_days=400"]).unwrap();
    assert!(expires() > before);
    for bridge in ["10.77.0.4:8020", "10.77.0.4:9092"] {
        TcpStream::connect(bridge).unwrap();
    }
    let has_metric = || admin(4).get("/metrics").is_ok_and(|text| text.contains(prometheus::KAFKA_METRIC));
    wait::until_true("the metric of brokers", DEADLINE, has_metric).unwrap();
}

fn a_host_reboots(lab: &Lab, host: usize) {
    let uptime = || Some(admin(host).metrics().ok()?.sum("smartswitch_uptime_seconds"));
    let before = uptime().unwrap();
    lab.on(host, "systemd-run --quiet --on-active=1 systemctl reboot");
    let is_back = || uptime().is_some_and(|uptime| uptime < before);
    wait::until_true("the node after a reboot of its host", DEADLINE, is_back).unwrap();
    wait_voters(|_| true);
}

fn a_backup_is_restored(lab: &Lab) {
    lab.play("backup.yml", &["-e", "backup=saved"]).unwrap();
    let message = lab.play("restore.yml", &["-e", "backup=saved"]).unwrap_err();
    assert!(message.contains("This node has a directory"), "{message}");
    for host in 1..=HOSTS {
        lab.on(host, "systemctl stop smartswitch && rm -rf /var/lib/smartswitch/*");
    }
    lab.play("restore.yml", &["-e", "backup=saved"]).unwrap();
    wait_voters(|_| true);
}
