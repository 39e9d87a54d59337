//! A cluster with Kerberos. The node has no keytab: clients log in at the NameNode through it.

use std::net::SocketAddr;

use cluster_tests::hadoop::{
    BRIDGE, PATIENCE, SERVERS, STANDBY, Site, client_settings, jar_settings, returning_settings, with,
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
        ("hadoop.rpc.protection", "authentication,privacy"),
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

    // The status names calls that the node cannot read.
    let protected = "connections with `hadoop.rpc.protection`";
    assert!(!site.command(&["status"]).contains(protected));
    let plain = with(
        common.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec(),
        &[("dfs.data.transfer.protection", "authentication")],
    );
    let settings =
        with([client_settings(&namenodes), plain.clone()].concat(), &[("hadoop.rpc.protection", "privacy")]);
    site.hadoop.configure("private", "cluster", &settings);
    assert!(site.shell("private").read("/privacy") == content(1));
    assert!(site.command(&["status"]).contains(protected));
    check_delegation_token(&mut site, &plain);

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

/// A task with a delegation token works with the settings of `docs/hdfs.md`, whether or not its host resolves the node's name.
fn check_delegation_token(site: &mut Site, security: &[(String, String)]) {
    let namenodes = [SERVERS, BRIDGE].map(|address| SocketAddr::from((address, 8020)));
    site.hadoop.build_jar();
    let settings = [jar_settings(&namenodes), security.to_vec()].concat();
    let token = site.hadoop.folder().join("token").display().to_string();
    site.hadoop.configure("task", "cluster", &settings);
    site.hadoop.run("fetch", "task", &["org.apache.hadoop.hdfs.tools.DelegationTokenFetcher", &token]);
    let keytab = std::mem::replace(&mut site.hadoop.environment, vec![("HADOOP_TOKEN_FILE_LOCATION", token)]);
    let unknown = ("dfs.namenode.rpc-address.cluster.n1", "rack-cache.invalid:8020");
    let by_name = ("hadoop.security.token.service.use_ip", "false");

    site.hadoop.configure("task", "cluster", &with(settings.clone(), &[unknown]));
    assert_ne!(site.shell("task").attempt("-ls /").0, 0);
    site.hadoop.configure("task", "cluster", &with(settings.clone(), &[unknown, by_name]));
    assert!(site.shell("task").read("/privacy") == content(1));
    site.hadoop.configure("task", "cluster", &with(settings, &[by_name]));
    let mut task = site.shell("task");
    site.wait_served(|| assert!(task.read("/privacy") == content(1)));
    site.hadoop.environment = keytab;
}
