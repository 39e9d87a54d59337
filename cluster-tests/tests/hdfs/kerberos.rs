//! A cluster with Kerberos. The node has no keytab: clients log in at the NameNode through it.

use std::net::SocketAddr;

use cluster_tests::hadoop::{
    BRIDGE, PATIENCE, SERVERS, STANDBY, Site, client_settings, returning_settings, with,
};

use crate::{MEMORY, content};

const PRINCIPAL: &str = "hdfs/server@EXAMPLE.COM";
const WEB: &str = "HTTP/server@EXAMPLE.COM";
const KDC: &str = "org.apache.hadoop.minikdc.MiniKdc";

#[test]
fn long_clients_log_in_with_kerberos() {
    let mut site = Site::prepare("hdfs-kerberos", MEMORY);
    let file = |name: &str| site.hadoop.folder().join(name).display().to_string();
    let (settings, keytab, realm) = (file("kdc.properties"), file("keytab"), file("clients.conf"));
    let kdc = format!(
        "org.name=EXAMPLE\norg.domain=COM\nkdc.bind.address={STANDBY}\nkdc.port=88\ninstance=test\ntransport=TCP\n\
         max.ticket.lifetime=86400000\nmax.renewable.lifetime=604800000\ndebug=false\n"
    );
    std::fs::write(&settings, kdc).unwrap();
    let client = format!(
        "[libdefaults]\ndefault_realm = EXAMPLE.COM\nudp_preference_limit = 1\n[realms]\nEXAMPLE.COM = {{\nkdc = {STANDBY}:88\n}}\n"
    );
    std::fs::write(&realm, client).unwrap();
    let folder = site.hadoop.folder().display().to_string();
    site.hadoop.configure("kdc", "none", &[]);
    site.hadoop.start("kdc", "kdc", None, &[KDC, &folder, &settings, &keytab, "hdfs/server", "HTTP/server"]);
    site.hadoop
        .process("kdc")
        .wait_ready("a keytab", PATIENCE, |kdc| kdc.output().contains("Do <CTRL-C>"))
        .unwrap();
    site.hadoop.flags.push(format!("-Djava.security.krb5.conf={realm}"));
    site.hadoop.environment = vec![("KRB5PRINCIPAL", PRINCIPAL.to_owned()), ("KRB5KEYTAB", keytab.clone())];

    let common = [
        ("hadoop.security.authentication", "kerberos"),
        ("hadoop.security.authorization", "true"),
        ("dfs.namenode.kerberos.principal", PRINCIPAL),
        ("dfs.datanode.kerberos.principal", PRINCIPAL),
    ];
    let servers = [
        ("dfs.namenode.keytab.file", &*keytab),
        ("dfs.datanode.keytab.file", &keytab),
        ("dfs.web.authentication.kerberos.principal", WEB),
        ("dfs.web.authentication.kerberos.keytab", &keytab),
        ("dfs.data.transfer.protection", "authentication,integrity,privacy"),
        // In place of TLS for the pages of the servers.
        ("ignore.secure.ports.for.testing", "true"),
    ];
    site.start_servers(&[&common[..], &servers].concat());
    let namenodes = [BRIDGE, SERVERS].map(|address| SocketAddr::from((address, 8020)));
    let mut read = 0;
    for protection in ["authentication", "integrity", "privacy"] {
        let settings =
            with(with(client_settings(&namenodes), &common), &[("dfs.data.transfer.protection", protection)]);
        site.hadoop.configure(protection, "cluster", &settings);
        let mut client = site.shell(protection);
        let (file, path) = (content(1), format!("/{protection}"));
        client.write("-put", &file, &path);
        for _ in 0..2 {
            assert!(client.read(&path) == file, "{protection}");
        }
        read += file.len() as u64;
        assert_eq!(
            (site.count("served_bytes"), site.count("origin_bytes")),
            (2 * read, read),
            "{protection}"
        );
    }

    // Spark's client expects a principal with the node's name for `_HOST`, unless it has a pattern.
    site.hadoop.release = "spark";
    let principal = [
        ("dfs.namenode.kerberos.principal", "hdfs/_HOST@EXAMPLE.COM"),
        ("dfs.data.transfer.protection", "authentication"),
        ("dfs.client.failover.max.attempts", "1"),
    ];
    let settings = with(with(returning_settings(&namenodes), &common), &principal);
    site.hadoop.configure("host", "cluster", &settings);
    let (_, printed) = site.shell("host").attempt("-ls /");
    assert!(printed.contains("invalid Kerberos principal"), "{printed}");
    let pattern = [("dfs.namenode.kerberos.principal.pattern", "hdfs/*@EXAMPLE.COM")];
    site.hadoop.configure("pattern", "cluster", &with(settings, &pattern));
    let mut client = site.shell("pattern");
    site.wait_served(|| assert!(client.read("/authentication") == content(1)));
}
