//! Erasure-coded files are cached, and stay readable when a DataNode or the node fails.

use std::path::{Path, PathBuf};

use cluster_tests::hadoop::{PATIENCE, SERVERS, Shell, Site};
use cluster_tests::rack::{command, run};
use cluster_tests::random::Random;
use cluster_tests::wait;

use crate::MEMORY;

const ADMIN: &str = "org.apache.hadoop.hdfs.tools.ECAdmin";
/// Two data blocks and one parity block, so three DataNodes are enough.
const POLICY: &str = "XOR-2-1-1024k";
/// The length of the file `/large`.
const LARGE: usize = 64 << 20;

/// Returns the file below `folder` that begins with these bytes.
fn find_block(folder: &Path, start: &[u8]) -> Option<PathBuf> {
    std::fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path()).find_map(|path| {
        match std::fs::read(&path) {
            Ok(bytes) => bytes.starts_with(start).then_some(path),
            Err(_) => find_block(&path, start),
        }
    })
}

/// Returns the bytes of all packets from the servers' address during `read`. No more could have come over an uplink.
fn bytes_from_servers(read: impl FnOnce()) -> u64 {
    let nft = |script: &str| run(command(None, "nft").unwrap().args(["-f", "-"]), script).unwrap();
    nft(&format!(
        "table ip uplink {{ chain sent {{ type filter hook output priority 0; ip saddr {SERVERS} counter; }}; }}\n"
    ));
    read();
    let listed = nft("list table ip uplink\n");
    nft("delete table ip uplink\n");
    listed.split_whitespace().skip_while(|word| *word != "bytes").nth(1).unwrap().parse().unwrap()
}

/// Opens `/large` and reads its start, until the node serves that. Its blocks are larger than the buffers of the sockets.
fn begin_large(site: &Site, shell: &mut Shell) {
    site.wait_served(|| {
        shell.run("hold /large");
        shell.run("next 1000");
    });
}

fn content(seed: u64, len: usize) -> Vec<u8> {
    Random::new(seed).bytes(len)
}

#[test]
fn long_erasure_coded_files_are_cached() {
    let mut site = Site::prepare("hdfs-erasure-coding", MEMORY);
    site.settings = "erasure_coded = 'all'";
    // Each group needs all three DataNodes, so the NameNode must not skip a busy one.
    site.start_servers(&[
        ("dfs.namenode.ec.system.default.policy", POLICY),
        ("dfs.namenode.redundancy.considerLoad", "false"),
    ]);
    site.add_data_nodes(2);
    site.hadoop.run("admin", "direct", &[ADMIN, "-setPolicy", "-path", "/", "-policy", POLICY]);
    let (mut client, mut direct) = (site.shell("client"), site.shell("direct"));

    // Three groups. The last one ends in its second block.
    let file = content(1, 9_500_123);
    let copy = client.write("-put", &file, "/file");
    for round in 1..=2 {
        assert!(client.read("/file") == file);
        assert_eq!([site.count("served_bytes") / round, site.count("origin_bytes")], [file.len() as u64; 2]);
    }
    client.run(&format!("ranges /file {} 50", copy.display()));
    assert_eq!(client.run("-checksum /file"), direct.run("-checksum /file"));
    assert_eq!(site.count("refused_requests"), 0);
    assert!(site.hadoop.read_native("client", "/file") == file);

    let (new, lost) = (content(2, 5_000_000), content(3, 3_000_000));
    client.write("-put", &new, "/new");
    client.write("-put", &lost, "/lost");
    let printed = site.command(&["prefetch", "/new"]);
    assert!(printed.contains("/new: 1 file cached"), "{printed}");
    let origin = site.count("origin_bytes");
    assert_eq!(origin, (file.len() + new.len()) as u64);
    assert!(client.read("/new") == new);
    assert_eq!(site.count("origin_bytes"), origin);

    // One group.
    let large = content(4, LARGE);
    client.write("-D fs.hdfs.impl.disable.cache=true -D dfs.blocksize=134217728 -put", &large, "/large");
    let [first, second] = [(); 2].map(|()| bytes_from_servers(|| assert!(client.read("/large") == large)));
    println!("the servers sent {first} bytes for the first read of {LARGE}, and {second} for the second");
    assert!(first > LARGE as u64 && second < LARGE as u64 / 100);

    check_damaged_block(&site, &mut client, &mut direct);
    let mut older = check_dead_node(&mut site, &mut client, &mut direct);

    // A DataNode dies, and the NameNode does not know yet.
    site.start_node(&[(SERVERS, 8020).into()]);
    let printed = site.command(&["prefetch", "/new"]);
    assert!(printed.contains("2.00 MiB are not cached"), "{printed}");
    site.wait_served(|| assert!(older.read("/new") == new));
    let data = site.hadoop.folder().join("data");
    let block = find_block(&data, &lost[..100]).unwrap();
    site.hadoop.kill(block.strip_prefix(&data).unwrap().iter().next().unwrap().to_str().unwrap());
    assert!(older.read("/lost") == lost);
    assert!(site.count("failed_reads") > 0);
}

/// The client reconstructs a damaged block, and the NameNode learns of it from the node.
fn check_damaged_block(site: &Site, client: &mut Shell, direct: &mut Shell) {
    let damaged = content(5, 3_000_000);
    client.write("-put", &damaged, "/damaged");
    let block = find_block(&site.hadoop.folder().join("data"), &damaged[..100]).unwrap();
    let mut bytes = std::fs::read(&block).unwrap();
    bytes[0] ^= 1;
    std::fs::write(&block, bytes).unwrap();
    assert!(client.read("/damaged") == damaged);
    assert!(site.count("corrupt_replicas") > 0);
    let is_dropped = || direct.run("hosts /damaged").split(' ').count() == 2;
    wait::until_true("the NameNode to drop the block", PATIENCE, is_dropped).unwrap();
}

/// The node dies under open streams, first with all data blocks and then with the default. Returns a client of Hadoop 3.3.
fn check_dead_node(site: &mut Site, client: &mut Shell, direct: &mut Shell) -> Shell {
    let rest = format!("next {LARGE}");
    direct.run("hold /large");
    direct.run("next 1000");
    let expected = direct.run(&rest);
    site.hadoop.release = "hadoop-3.3";
    let mut older = site.shell("returning");

    // Hadoop 3.5 opens the group again. Hadoop 3.3 does not, which is the reason for the default.
    begin_large(site, &mut older);
    begin_large(site, client);
    site.kill_node();
    assert_eq!(client.run(&rest), expected);
    let (_, printed) = older.attempt(&rest);
    assert!(printed.contains("2 missing blocks"), "{printed}");

    site.settings = "";
    site.start_node(&[(SERVERS, 8020).into()]);
    begin_large(site, &mut older);
    assert!(site.command(&["status"]).contains("blocks that `erasure_coded` leaves out"));
    site.kill_node();
    assert_eq!(older.run(&rest), expected);
    older
}
