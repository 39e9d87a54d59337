//! The package on a host of its own, without the playbooks.

use std::process::Command;

use crate::lab::{Lab, run};

/// The lab saves the time for compressing its packages.
const UNCOMPRESSED: &str = "uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball";
const ADDITIONS: &str = "/run/systemd/system/smartswitch.service.d";
const SLOW_FAILURE: &str = r#"ExecStartPre=sh -c "sleep 3; test -e /missing""#;
/// Makes a key as root, and configures a port below 1024, a Unix socket, and an admin server that answers nobody on the host.
const CONFIGURE: &str = r#"set -e; cd /etc/smartswitch
smartswitch pki init pki && smartswitch pki node pki --id 1 && mkdir conf.d
cat >conf.d/more.toml <<END
admin.allow = ["10.77.0.254"]
content.listen = "localhost:80"
pool = [{ name = "web", listen = "unix:/run/smartswitch/web.sock", server = [{ name = "127.0.0.1:11211" }] }]
[directory]
[fabric]
listen = "localhost:6364"
ca = "$PWD/pki/ca.crt"
certificate = "$PWD/pki/0000000000000001.crt"
key = "$PWD/pki/0000000000000001.key"
END
smartswitch check node.toml"#;

/// Leaves the host with a node as the package starts it.
pub(crate) fn gives_a_working_node(lab: &Lab, host: usize) {
    run(Command::new("lintian")
        .args(["--allow-root", "--fail-on", "error", "--suppress-tags", UNCOMPRESSED])
        .arg(lab.folder.join("smartswitch.deb")));
    let on = |command: &str| lab.on(host, command);
    let stores = |address: &str| {
        assert_eq!(on(&format!(r"printf 'set a 0 0 1\r\n1\r\nquit\r\n' | nc {address}")), "STORED\r\n");
    };
    lab.copy("smartswitch.deb", host);
    on("apt-get install -qq /tmp/smartswitch.deb");
    stores("127.0.0.1 11211");
    // The host has no clone and no internet, and the service runs beside the demo.
    let shown = on("cd / && runuser -u nobody -- smartswitch demo --once && ! ls -d /tmp/smartswitch-demo-*");
    assert!(shown.contains("The origin sent the file once."), "{shown}");

    on(CONFIGURE);
    on("dpkg --remove smartswitch && dpkg --install /tmp/smartswitch.deb");
    stores("-U /run/smartswitch/web.sock");
    on("nc -z 127.0.0.1 80 && systemctl reload smartswitch");

    // The same socket outlives two upgrades and two restarts.
    let socket = "ss -Hlte 'sport = :11211' | grep -o 'ino:[0-9]*'";
    let before = on(socket);
    let main = || on("systemctl show -p MainPID --value smartswitch");
    let first = main();
    on("SMARTSWITCH_NO_UPGRADE=1 dpkg --install /tmp/smartswitch.deb");
    assert_eq!(main(), first);
    for _ in 0..2 {
        on("dpkg --install /tmp/smartswitch.deb && systemctl reload smartswitch");
        assert_eq!(on(&format!("readlink /proc/{}/exe", main().trim())), "/usr/bin/smartswitch\n");
    }
    stores("-U /run/smartswitch/web.sock");
    on("systemctl restart smartswitch && systemctl restart smartswitch");
    assert_eq!(on(socket), before);

    // These starts fail before the node runs. Clients are refused, and systemd goes on trying.
    for setting in ["ReadWritePaths=/missing", "EnvironmentFile=/missing", SLOW_FAILURE] {
        on(&format!(
            "set -e; mkdir -p {ADDITIONS}; printf '[Service]\\n{setting}\\n' >{ADDITIONS}/missing.conf; systemctl daemon-reload
            if systemctl restart smartswitch; then exit 1; fi
            timeout 30 sh -c 'while nc -z 127.0.0.1 11211; do sleep 0.1; done'
            touch /missing; timeout 60 sh -c 'until systemctl -q is-active smartswitch; do sleep 0.1; done'
            rm -r /missing {ADDITIONS}; systemctl daemon-reload"
        ));
    }

    on(
        "chmod 600 /etc/smartswitch/pki/*.key; ! smartswitch check /etc/smartswitch/node.toml && ! systemctl reload smartswitch",
    );
    on(
        "echo mistake >>/etc/smartswitch/node.toml; ! systemctl restart smartswitch && ! nc -z 127.0.0.1 11211",
    );
    on("dpkg --purge smartswitch && dpkg --install /tmp/smartswitch.deb");
}
