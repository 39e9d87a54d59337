//! Hosts with nothing on them, and what an operator does with them.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddrV4;
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use cluster_tests::admin::AdminClient;
use cluster_tests::rack::smartswitch_binary;
use cluster_tests::wait;
use serde_json::Value;

use crate::DEADLINE;

/// Hosts of `ops/lab/hosts`, removed when dropped.
pub(crate) struct Lab {
    process: Child,
    pub(crate) folder: PathBuf,
    /// Inventories besides that of the lab. Later ones take precedence.
    more: Vec<PathBuf>,
}

impl Lab {
    pub(crate) fn start(hosts: usize) -> Self {
        let mut command = Command::new(ops().join("lab/hosts"));
        // The hosts stay until the standard input of `cat` ends, with this process at the latest.
        command.arg(hosts.to_string()).args(["sh", "-c", "echo \"$LAB\" && exec cat"]);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut folder = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut folder).unwrap();
        assert!(!folder.is_empty(), "the hosts do not start");
        let folder = PathBuf::from(folder.trim());
        _ = std::fs::remove_dir_all(folder.join("pki"));
        std::fs::copy(smartswitch_binary().unwrap(), folder.join("smartswitch")).unwrap();
        Self { process, folder, more: Vec::new() }
    }

    /// Packs the program. Each `release` has a program of its own.
    pub(crate) fn pack(&self, release: &str) {
        let (program, note) = (self.folder.join("release"), self.folder.join("note"));
        std::fs::write(&note, release).unwrap();
        let section = format!(".release={}", note.display());
        let mut copy = Command::new("objcopy");
        run(copy.args(["--add-section", &section]).arg(self.folder.join("smartswitch")).arg(&program));
        let mut build = Command::new(ops().join("package/build"));
        run(build.arg(&program).arg(self.folder.join("smartswitch.deb")).env("COMPRESSION", "none"));
    }

    /// Makes a package from the last one. Its binary passes all checks, but fails to run a node.
    pub(crate) fn pack_broken(&self) -> PathBuf {
        let commands = "\
            dpkg-deb -R smartswitch.deb broken
            cp broken/usr/bin/smartswitch broken/usr/bin/intact
            printf '#!/bin/sh\\ntest $1 != run && exec intact \"$@\"' >broken/usr/bin/smartswitch
            sed -i 's/^Version: .*/&.broken/' broken/DEBIAN/control
            dpkg-deb -Znone --build broken broken.deb
            rm -r broken";
        run(Command::new("sh").args(["-ec", commands]).current_dir(&self.folder));
        self.folder.join("broken.deb")
    }

    pub(crate) fn add_inventory(&mut self, name: &str, text: &str) {
        let path = self.folder.join(name);
        std::fs::write(&path, text).unwrap();
        self.more.push(path);
    }

    fn playbook(&self, playbook: &str) -> Command {
        let mut command = Command::new("ansible-playbook");
        command.arg("-i").arg(ops().join("lab/inventory.yml"));
        self.more.iter().for_each(|inventory| _ = command.arg("-i").arg(inventory));
        command.arg(ops().join("ansible").join(playbook));
        // `backup.yml` and `restore.yml` take paths as the shell does.
        command.env("LAB", &self.folder).env("PWD", &self.folder).current_dir(&self.folder);
        command
    }

    /// Runs a playbook, and interrupts it once `condition` holds, as Ctrl-C does.
    pub(crate) fn interrupt(&self, playbook: &str, condition: impl Fn() -> bool) {
        let mut process = self.playbook(playbook).process_group(0).stdout(Stdio::null()).spawn().unwrap();
        let reached = wait::until_true("the moment for Ctrl-C", 3 * DEADLINE, condition);
        // Python ignores a Ctrl-C that arrives while it forks, and Ansible forks for each task.
        let interrupt = || {
            run(Command::new("kill").args(["-INT", "--", &format!("-{}", process.id())]));
            process.try_wait().unwrap()
        };
        let status = wait::until("the end of the interrupted playbook", DEADLINE, interrupt).unwrap();
        reached.unwrap();
        assert!(!status.success(), "{playbook} ended before it was interrupted");
    }

    /// Runs a playbook. Returns how many tasks changed something on each host, or the output if it failed.
    pub(crate) fn play(&self, playbook: &str, options: &[&str]) -> Result<BTreeMap<String, u64>, String> {
        let output = self.playbook(playbook).args(options).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            return Err(text + &String::from_utf8_lossy(&output.stderr));
        }
        // Such as `host1 : ok=16 changed=8 unreachable=0`.
        let changed = |line: &str| {
            let (host, counts) = line.split_once(':')?;
            let changed = counts.split_whitespace().find_map(|count| count.strip_prefix("changed="))?;
            Some((host.trim().to_owned(), changed.parse().ok()?))
        };
        let recap = text.split_once("PLAY RECAP").map_or("", |(_, recap)| recap);
        Ok(recap.lines().filter_map(changed).collect())
    }

    /// Runs a command on a host. Returns what it prints.
    pub(crate) fn on(&self, host: usize, command: &str) -> String {
        let mut ssh = Command::new("ssh");
        run(ssh.arg("-F").arg(self.folder.join("ssh")).args([&format!("host{host}"), command]))
    }

    /// Copies a file of the lab to the folder `/tmp` of a host.
    pub(crate) fn copy(&self, file: &str, host: usize) {
        let mut scp = Command::new("scp");
        run(scp
            .arg("-qF")
            .arg(self.folder.join("ssh"))
            .arg(self.folder.join(file))
            .arg(format!("host{host}:/tmp/")));
    }

    /// Returns the process ids of the nodes. They differ after a restart, and are 0 during it.
    pub(crate) fn processes(&self, hosts: RangeInclusive<usize>) -> Vec<String> {
        let id = |host| self.on(host, "systemctl show -p MainPID --value smartswitch").trim().to_owned();
        hosts.map(id).collect()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        _ = self.process.wait();
    }
}

pub(crate) fn ops() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../ops").canonicalize().unwrap()
}

pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn address(host: usize) -> [u8; 4] {
    [10, 77, 0, u8::try_from(host).unwrap()]
}

pub(crate) fn admin(host: usize) -> AdminClient {
    AdminClient::here(SocketAddrV4::new(address(host).into(), 9311))
}

/// Waits until all nodes answer and the directory has three voters that meet `condition`.
pub(crate) fn wait_voters(condition: impl Fn(&[&str]) -> bool) {
    let meets = || {
        let overview: Value = serde_json::from_str(&admin(1).get("/api/directory").ok()?).ok()?;
        let members = overview["shards"][0]["members"].as_array()?;
        let votes = |member: &&Value| member["role"] == "leader" || member["role"] == "voter";
        let voters: Option<Vec<&str>> =
            members.iter().filter(votes).map(|member| member["node"].as_str()).collect();
        let (voters, silent) = (voters?, overview["silent"].as_array()?);
        (silent.is_empty() && voters.len() == 3 && condition(&voters)).then_some(())
    };
    wait::until("three voters", DEADLINE, meets).unwrap();
}
