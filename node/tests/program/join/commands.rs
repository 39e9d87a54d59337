//! Each command that changes a node or the fleet: in a healthy fleet, on a full disk, and without a quorum.
//!
//! A command that exits with 0 has done what it says. A failed one names the cause, and has changed nothing.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use cluster_tests::upgrade::Successor;
use cluster_tests::wait::until_true;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{Machine, tree, wait_registered, wait_until};
use crate::support::{DEADLINE, Node, SMARTSWITCH, fresh_directory, said, smartswitch};

struct Row {
    /// The subcommand, as `smartswitch help` lists it.
    name: &'static str,
    /// Prepares the command, and returns it.
    command: fn(&Site) -> Command,
    /// Describes what the command changes.
    observe: fn(&Site) -> String,
}

/// The commands, in an order in which each has something to change.
const ROWS: &[Row] = &[
    Row {
        name: "init",
        command: |site| site.founder.command(&["init"]),
        observe: |site| files(&site.founder.home),
    },
    Row {
        name: "join",
        command: |site| site.newcomer.command(&["join", &site.token]),
        observe: |site| files(&site.newcomer.home) + &site.tokens(),
    },
    Row {
        name: "pki init",
        command: |site| site.on_drive("pki init new-ca"),
        observe: |site| files(&site.drive.0.join("new-ca")),
    },
    Row {
        name: "pki node",
        command: |site| site.on_drive("pki node ca --id 2"),
        observe: |site| files(&site.drive.0.join("ca")),
    },
    Row {
        name: "pki node",
        command: |site| site.on_drive("pki node ca --id 1 --renew"),
        observe: |site| files(&site.drive.0.join("ca")),
    },
    Row { name: "token create", command: |site| site.ask("token create"), observe: Site::tokens },
    Row {
        name: "token revoke",
        command: |site| site.ask(&format!("token revoke {}", site.token)),
        observe: Site::tokens,
    },
    Row {
        name: "token revoke",
        command: |site| site.ask(&format!("token revoke --node {}", site.absent.id())),
        observe: Site::tokens,
    },
    Row {
        name: "reload",
        command: |site| {
            site.first.edit("name = 'local'", "name = 'renamed'");
            site.ask("reload")
        },
        observe: |site| site.node.http("/metrics").1.contains("name=\"renamed\"").to_string(),
    },
    Row {
        name: "config apply",
        command: |site| {
            site.first.edit("http://127.0.0.1:1/", "http://127.0.0.1:2/");
            site.ask("config apply")
        },
        observe: Site::shared,
    },
    Row { name: "config rollback", command: |site| site.ask("config rollback"), observe: Site::shared },
    Row { name: "get", command: |site| site.job("get files/fetched"), observe: Site::cache },
    Row { name: "get", command: |site| site.job("get files/cached --pin 1h"), observe: Site::cache },
    Row { name: "forget", command: |site| site.job("forget files/cached"), observe: Site::cache },
    Row {
        name: "get",
        command: |site| site.on_drive(&format!("get files/fetched -o out/file --admin {}", site.node.admin)),
        observe: |site| files(&site.drive.0.join("out")),
    },
    Row {
        name: "directory backup",
        command: |site| site.on_drive(&format!("directory backup out/backup --admin {}", site.node.admin)),
        observe: |site| files(&site.drive.0.join("out")),
    },
    Row {
        name: "directory restore",
        command: |site| site.offline(&site.restored, &["restore", site.backup.to_str().unwrap()]),
        observe: |site| names(&site.restored.home.join("data")),
    },
    Row {
        name: "directory recover",
        command: |site| site.offline(&site.recovered, &["recover"]),
        observe: |site| names(&site.recovered.home.join("data")),
    },
    Row {
        name: "directory add-node",
        command: |site| site.ask(&format!("directory add-node {}", site.third.id())),
        observe: Site::members,
    },
    Row {
        name: "directory remove-node",
        command: |site| site.ask(&format!("directory remove-node {}", site.second.id())),
        observe: Site::members,
    },
    Row {
        name: "directory split",
        command: |site| site.ask("directory split /hdfs"),
        observe: Site::members,
    },
    Row { name: "upgrade", command: |site| site.ask("upgrade"), observe: |site| site.pid().to_string() },
    Row {
        name: "leave",
        command: |site| site.ask("leave"),
        observe: |site| {
            if site.first.home.join("data/left").exists() { "left".to_owned() } else { site.members() }
        },
    },
];

/// The commands that change no node. `hdfs prefetch` only reads through the cache.
const OTHERS: &str = "run, demo switch, check, status, top, import, help, ls, where, functions, pki show, token list, \
    directory status, directory members, directory resolve, directory ls, directory watch, \
    hdfs status, hdfs prefetch, stream status, stream try";

/// A folder, which may have a filesystem of its own.
struct Drive(PathBuf);

impl Drive {
    /// Mounts an ext4 filesystem that only this thread and its children see.
    fn mounted() -> Self {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let drive = Self(fresh_directory());
        let script = "mount --make-rprivate / && truncate -s 2G image && mkfs.ext4 -q -m 0 -O ^has_journal -T largefile image \
            && mount -o loop,noinit_itable image \"$PWD\"";
        said(Command::new("sh").args(["-c", script]).current_dir(&drive.0), 0);
        drive
    }

    /// Takes all free space, as another program would.
    fn fill(&self) {
        let script = "f=$(mktemp other-XXXXXX) && fallocate -l 2G $f; cat /dev/zero >>other; sync -f .; cat /dev/zero >>other; \
            test $(df --output=avail . | tail -n 1) = 0";
        said(Command::new("sh").args(["-c", script]).current_dir(&self.0), 0);
    }

    /// Returns a machine whose data is on this drive.
    fn machine(&self) -> Machine {
        let machine = Machine::new();
        let data = self.0.join(machine.address.to_string());
        fs::create_dir(&data).unwrap();
        symlink(data, machine.home.join("data")).unwrap();
        machine
    }
}

impl Drop for Drive {
    fn drop(&mut self) {
        _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
        _ = fs::remove_dir_all(&self.0);
    }
}

/// A fleet of three, and the machines for commands that need no running node. Only `second`, `third` and `absent` have no data on `drive`.
struct Site {
    /// The node of `first`, which gets the commands.
    node: Node,
    /// The node of `second`.
    voter: Node,
    /// The node of `third`.
    non_voter: Node,
    /// The issuer, and one of the two voters.
    first: Machine,
    second: Machine,
    third: Machine,
    /// Has joined, and has never run.
    absent: Machine,
    founder: Machine,
    newcomer: Machine,
    /// Has a configuration, and no store.
    restored: Machine,
    /// Has the store of a stopped voter.
    recovered: Machine,
    token: String,
    backup: PathBuf,
    drive: Drive,
}

impl Site {
    fn start(drive: Drive) -> Self {
        let [first, founder, newcomer, restored, recovered] = [(); 5].map(|()| drive.machine());
        let [second, third, absent] = [(); 3].map(|()| Machine::new());
        let token = first.init();
        configure(&first);
        let node = first.start();
        for machine in [&second, &third, &absent] {
            machine.join(&token);
            machine.edit("[directory]", "[directory]\nrebalance = false");
        }
        add_folder(&third);
        let [voter, non_voter] = [&second, &third].map(Machine::start);
        [&second, &third].into_iter().for_each(|machine| wait_registered(&node, machine));
        node.run(&format!("directory add-node {}", second.id()), 0);
        node.run("config apply", 0);
        let prefetch = format!("get files/cached --nodes {}", first.id());
        wait_until("the folder", || node.command(&prefetch).output().unwrap().status.success());
        let backup = first.home.join("backup");
        node.run(&format!("directory backup {}", backup.display()), 0);

        restored.init();
        recovered.init();
        let mut stopped = recovered.start();
        wait_registered(&stopped, &recovered);
        stopped.stop(Signal::SIGTERM);
        let ca = drive.0.join("ca");
        smartswitch(&["pki", "init", ca.to_str().unwrap()], 0);
        smartswitch(&["pki", "node", ca.to_str().unwrap(), "--id", "1"], 0);
        fs::create_dir(drive.0.join("out")).unwrap();
        Self {
            node,
            voter,
            non_voter,
            first,
            second,
            third,
            absent,
            founder,
            newcomer,
            restored,
            recovered,
            token,
            backup,
            drive,
        }
    }

    fn ask(&self, words: &str) -> Command {
        self.node.command(words)
    }

    /// Returns a job for one node. A job for several reports each node's result, and may fail at some of them.
    fn job(&self, words: &str) -> Command {
        self.ask(&format!("{words} --nodes {}", self.first.id()))
    }

    fn on_drive(&self, words: &str) -> Command {
        let mut command = Command::new(SMARTSWITCH);
        command.args(words.split(' ')).current_dir(&self.drive.0);
        command
    }

    fn offline(&self, machine: &Machine, words: &[&str]) -> Command {
        let mut command = self.on_drive("directory");
        command.args(words).arg("--config").arg(machine.config());
        command
    }

    fn tokens(&self) -> String {
        self.node.run("token list", 0)
    }

    fn shared(&self) -> String {
        self.node.run("config show", 0)
    }

    fn cache(&self) -> String {
        let pinned = self.node.metric("smartswitch_content_pinned_bytes");
        format!(
            "{pinned} bytes pinned, {}",
            self.node.status()["content"]["store"]["memory"]["chunks"].as_u64().unwrap()
        )
    }

    /// Lists the members of each shard.
    fn members(&self) -> String {
        let overview: Value = serde_json::from_str(&self.node.http("/api/directory").1).unwrap();
        let ids = |shard: &Value| {
            let mut ids: Vec<String> = shard["members"]
                .as_array()
                .unwrap()
                .iter()
                .map(|member| member["node"].to_string())
                .collect();
            ids.sort();
            ids
        };
        format!("{:?}", overview["shards"].as_array().unwrap().iter().map(ids).collect::<Vec<_>>())
    }

    /// Returns the id of the process that serves.
    fn pid(&self) -> u32 {
        let stats = self.node.ask("stats\r\n");
        stats.lines().find_map(|line| line.strip_prefix("STAT pid ")).unwrap().parse().unwrap()
    }

    /// Runs all commands, each after `prepare`. A failure must name one of the `causes`. Returns the names of those that have failed.
    fn run_all(&self, causes: &[&str], prepare: impl Fn()) -> (Vec<&'static str>, Option<Successor>) {
        let mut failed = Vec::new();
        let mut successor = None;
        let mut mistakes = Vec::new();
        for Row { name, command, observe } in ROWS {
            prepare();
            let mut command = command(self);
            let before = observe(self);
            let Output { status, stdout, stderr } = command.output().unwrap();
            let text = String::from_utf8([stdout, stderr].concat()).unwrap();
            eprintln!("{command:?}: {status}\n{text}");
            if status.success() {
                if until_true("the effect", DEADLINE, || observe(self) != before).is_err() {
                    mistakes.push(format!("`{name}` has succeeded, and has changed nothing: {before}"));
                }
            } else {
                if !causes.iter().any(|cause| text.contains(cause)) {
                    mistakes.push(format!("`{name}` names no cause: {text}"));
                }
                let after = observe(self);
                if after != before {
                    mistakes.push(format!("`{name}` has failed, and has changed {before} to {after}"));
                }
                failed.push(*name);
            }
            if *name == "upgrade" && status.success() {
                successor = Some(Successor(self.pid()));
            }
        }
        assert!(mistakes.is_empty(), "{mistakes:#?}");
        (failed, successor)
    }
}

/// Gives a node the origin `files`. A folder's own node would pin nothing.
fn add_folder(machine: &Machine) {
    let folder = machine.home.join("files");
    fs::create_dir(&folder).unwrap();
    for name in ["cached", "fetched"] {
        fs::write(folder.join(name), name.repeat(2000)).unwrap();
    }
    machine.edit("[directory]", &format!("[[origin]]\nname = 'files'\npath = {folder:?}\n[directory]"));
}

/// Gives the first node a cache disk, a memcached that tells its process, a local origin, and a shared one.
fn configure(first: &Machine) {
    let disk = first.home.join("data/content");
    first.edit("[content]", &format!("[content]\ndisk = {disk:?}\ncapacity = '1GiB'"));
    let sections = "[embedded]\nlisten = '127.0.0.1:0'\n\
         [[origin]]\nname = 'local'\nurl = 'http://127.0.0.1:3/'\n\
         [[origin]]\nname = 'shared'\nurl = 'http://127.0.0.1:1/'\nfleet = true\n\
         [directory]\nrebalance = false";
    first.edit("[directory]", sections);
}

/// Describes all files and folders below a folder, with their contents.
fn files(folder: &Path) -> String {
    let describe = |(path, content): (PathBuf, Vec<u8>)| {
        format!("{}: {}\n", path.display(), String::from_utf8_lossy(&content))
    };
    tree(folder).into_iter().map(describe).collect()
}

fn names(folder: &Path) -> String {
    said(Command::new("ls").arg("-A").current_dir(folder), 0)
}

/// Returns the subcommands that the help of a command lists.
fn subcommands(command: &[&str]) -> Vec<String> {
    let help = smartswitch(&[command, &["-h"]].concat(), 0);
    let section =
        help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let names = section.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).map(str::to_owned).collect()
}

#[test]
fn the_table_has_every_command_that_changes_something() {
    let known: Vec<&str> = ROWS.iter().map(|row| row.name).chain(OTHERS.split(", ")).collect();
    let commands = subcommands(&[]);
    assert!(commands.len() > 10, "{commands:?}");
    // The help of `config` is the list of keys.
    for command in commands.iter().filter(|command| *command != "config") {
        let mut names: Vec<String> =
            subcommands(&[command]).iter().map(|name| format!("{command} {name}")).collect();
        if names.is_empty() {
            names.push(command.clone());
        }
        for name in names {
            assert!(known.contains(&name.as_str()), "add `{name}` to `ROWS` or `OTHERS`");
        }
    }
}

#[test]
fn long_each_command_has_its_effect_in_a_healthy_fleet() {
    Site::start(Drive(fresh_directory())).run_all(&[], || {});
}

#[test]
fn root_each_command_succeeds_or_changes_nothing_on_a_full_disk() {
    let site = Site::start(Drive::mounted());
    let (failed, _successor) = site.run_all(&["No space left on device", "is full"], || site.drive.fill());
    for name in ["init", "token create", "config apply", "directory restore", "upgrade", "leave"] {
        assert!(failed.contains(&name), "{name} is not in {failed:?}");
    }
}

#[test]
fn long_each_command_succeeds_or_changes_nothing_without_a_quorum() {
    let mut site = Site::start(Drive(fresh_directory()));
    let before = (site.members(), site.shared());
    site.voter.stop(Signal::SIGKILL);
    wait_until("the end of the lease", || site.node.http("/healthz/directory").0 == 503);
    let (failed, _successor) = site.run_all(&["quorum", "majority"], || {});
    assert!(failed.contains(&"leave") && !failed.contains(&"upgrade"), "{failed:?}");

    // This node has forgotten the other nodes, so it must not take itself for all of them.
    site.non_voter.stop(Signal::SIGTERM);
    site.non_voter = site.third.start();
    let forget = site.non_voter.run("forget shared", 1);
    assert!(
        forget.contains("has not reached the directory") || forget.contains(&site.second.id()),
        "{forget}"
    );

    // No failed command takes effect later.
    site.voter = site.second.start();
    wait_registered(&site.node, &site.second);
    assert_eq!((site.members(), site.shared()), before);
}
