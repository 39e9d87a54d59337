//! The node falls silent under running clients, which take their settings from the manual.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::hadoop::{BRIDGE, PATIENCE, SERVERS, STANDBY, Shell, Site, with};
use cluster_tests::rack::run;

use crate::{MEMORY, content};

const MANUAL: &str = include_str!("../../../docs/hdfs.md");
const STOCK: &str = "### Stock clients";
const JAR: &str = "### Clients with the jar";

/// Returns the properties in one section of the manual, with the addresses of a [`Site`].
fn properties(heading: &str) -> Vec<(String, String)> {
    let section = MANUAL.split_once(heading).unwrap().1.split("\n#").next().unwrap();
    let hosts = [("nn1.example", SERVERS), ("nn2.example", STANDBY), ("rack-cache.example", BRIDGE)];
    let section =
        hosts.iter().fold(section.to_owned(), |text, (name, ip)| text.replace(name, &ip.to_string()));
    let text =
        |property: &str, tag: &str| property.split_once(tag).unwrap().1.split('<').next().unwrap().to_owned();
    section
        .split("<property>")
        .skip(1)
        .map(|property| (text(property, "<name>"), text(property, "<value>")))
        .collect()
}

/// Starts a site with the file `/file`. The node has a port for each of the manual's NameNodes, of which the second is down.
fn site(name: &str) -> Site {
    let mut site = Site::start(name, MEMORY, &[]);
    site.stop_node();
    site.start_node(&[SERVERS, STANDBY].map(|address| (address, 8020).into()));
    site.make_servers_remote();
    site.hadoop.build_jar();
    site.shell("direct").write("-put", &content(1), "/file");
    site
}

fn client(site: &mut Site, heading: &str, changes: &[(&str, &str)]) -> Shell {
    let settings = [properties("## Set up the clients"), properties(heading)].concat();
    site.hadoop.configure("manual", "prod", &with(settings, changes));
    let mut client = site.shell("manual");
    client.set_timeout(PATIENCE);
    // The client has read its settings after its first command.
    client.attempt("-ls /");
    client
}

fn nft(commands: &str) {
    run(Command::new("nft").arg(commands), "").unwrap();
}

/// Checks both kinds of clients of a `release` of Hadoop, between the `begin` and the `end` of a fault.
fn assert_clients_go_on(mut site: Site, release: &'static str, begin: fn(&mut Site), end: fn(&mut Site)) {
    site.hadoop.release = release;
    let file = content(1);
    let read = |client: &mut Shell| assert!(client.read("/file") == file);
    let refresh = [("dfs.client.refresh.read-block-locations.ms", "20000")];
    let [mut stock, mut with_jar] = [client(&mut site, STOCK, &[]), client(&mut site, JAR, &refresh)];
    let mut sum = String::new();
    for client in [&mut stock, &mut with_jar] {
        site.wait_served(|| read(client));
        client.run("hold /file");
        client.run("next 1000");
        sum = client.run("next 8000000");
        client.run("hold /file");
        client.run("next 1000");
    }

    begin(&mut site);
    thread::scope(|scope| {
        for (name, client) in [("stock", &mut stock), ("jar", &mut with_jar)] {
            let sum = &sum;
            scope.spawn(move || {
                let began = Instant::now();
                assert_eq!(&client.run("next 8000000"), sum);
                println!("{name}: the open file took {:?}", began.elapsed());
                for turn in ["first", "second"] {
                    let began = Instant::now();
                    read(client);
                    println!("{name}: the {turn} new file took {:?}", began.elapsed());
                }
                client.run(&format!("-mkdir /{name}"));
            });
        }
    });

    end(&mut site);
    let began = Instant::now();
    site.wait_served(|| read(&mut with_jar));
    println!("jar: the return took {:?}", began.elapsed());
    site.wait_served(|| _ = with_jar.run("held"));
}

#[test]
fn long_clients_go_on_while_the_node_is_frozen() {
    assert_clients_go_on(
        site("hdfs-frozen"),
        "hadoop",
        |site| site.node().pause().unwrap(),
        |site| site.node().resume(),
    );
}

#[test]
fn long_older_clients_go_on_while_the_nodes_host_is_silent() {
    let lose = |_: &mut Site| {
        nft("add table ip f; add chain ip f in { type filter hook input priority 0; }");
        nft(&format!("add rule ip f in ip daddr {BRIDGE} drop"));
    };
    assert_clients_go_on(site("hdfs-silent"), "hadoop-3.3", lose, |_| nft("delete table ip f"));
}

/// A real NameNode would hide the fault whenever it notices the end of the connection before it executes the call.
#[test]
fn a_node_that_resumes_forwards_no_abandoned_call() {
    const PREAMBLE: &[u8] = b"hrpc\x09\0\0";
    let mut site = Site::prepare("hdfs-abandoned", MEMORY);
    let namenode = TcpListener::bind((SERVERS, 8020)).unwrap();
    site.start_node(&[namenode.local_addr().unwrap()]);
    site.node().pause().unwrap();
    TcpStream::connect((BRIDGE, 8020)).unwrap().write_all(&[PREAMBLE, b"\0\0\0\x04call"].concat()).unwrap();
    site.node().resume();
    // The node's health checks send nothing.
    let forwarded = namenode.incoming().find_map(|stream| {
        let mut bytes = Vec::new();
        (stream.unwrap().read_to_end(&mut bytes).unwrap() > 0).then_some(bytes)
    });
    assert_eq!(forwarded.unwrap(), PREAMBLE);
}

#[test]
fn long_the_jars_timeout_spares_a_namenode_that_pauses() {
    let mut site = site("hdfs-pause");
    let (_, error) = client(&mut site, JAR, &[("smartswitch.node.ids", "other")]).attempt("-ls /");
    assert!(error.contains("must list a NameNode, and one of the ids"), "{error}");

    // Without failovers, one timeout at the NameNode would fail the command.
    let changes = [("smartswitch.node.timeout", "1s"), ("dfs.client.failover.max.attempts", "0")];
    let mut client = client(&mut site, JAR, &changes);
    site.wait_served(|| _ = client.read("/file"));
    assert!(client.attempt("-cat /missing").1.contains("No such file"));
    let namenode = site.hadoop.process("namenode");
    namenode.pause().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| client.run("-mkdir /new"));
        // The length of the pause is the fault.
        thread::sleep(Duration::from_secs(8));
        namenode.resume();
    });
}
