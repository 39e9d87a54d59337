//! Hadoop's own client of WebHDFS finds no difference between the node and the NameNode.

use cluster_tests::hadoop::{BRIDGE, SERVERS, Site, client_settings, with};

use crate::{MEMORY, content};

#[test]
fn long_webhdfs_keeps_the_contract_of_a_file_system() {
    let mut site = Site::prepare("hdfs-contract", MEMORY);
    let store = format!("jceks://file{}/keys.jceks", site.hadoop.folder().display());
    let keys = [("hadoop.security.key.provider.path", store.as_str())];
    site.hadoop.configure("keys", "cluster", &with(client_settings(&[(SERVERS, 8020).into()]), &keys));
    site.hadoop.run("admin", "keys", &["org.apache.hadoop.crypto.key.KeyShell", "create", "zone"]);
    site.start_servers(&keys);
    let (node, namenode) = (format!("webhdfs://{BRIDGE}:14000"), format!("webhdfs://{SERVERS}:9870"));

    // A file is read once, not once more for its first request. A file in an encryption zone is plain text.
    let (mut client, file) = (site.shell("keys"), content(1));
    client.run("-mkdir /zone");
    let zone =
        ["org.apache.hadoop.hdfs.tools.CryptoAdmin", "-createZone", "-keyName", "zone", "-path", "/zone"];
    site.hadoop.run("admin", "keys", &zone);
    for path in ["/file", "/zone/file"] {
        client.write("-put", &file, path);
        assert!(client.read(&format!("{node}{path}")) == file, "{path}");
        assert_eq!(site.count("served_bytes"), file.len() as u64, "{path}");
    }
    let status = site.command(&["status"]);
    assert!(status.contains("reads over WebHDFS that a DataNode served"), "{status}");

    site.hadoop.release = "hadoop-contract";
    site.hadoop.compile("clients/hadoop-contract/Contract.java");
    let [direct, bridged] =
        [namenode, node].map(|url| site.hadoop.run("contract", "keys", &["Contract", &url]));
    let differences: Vec<_> =
        bridged.lines().zip(direct.lines()).filter(|(one, other)| one != other).collect();
    assert!(bridged == direct, "through the node, and at the NameNode: {differences:#?}");
    let passed = direct.matches("SUCCESSFUL").count();
    println!("{passed} of {} tests pass at both:\n{direct}", direct.lines().count());
    assert!(passed >= 60);
    assert!(site.count("served_bytes") > file.len() as u64);
}
