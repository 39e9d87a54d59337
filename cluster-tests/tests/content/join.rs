//! Machines become a fabric with `smartswitch init` and `join`. Each has its own network, processes, `/etc`, `/run` and `/var/lib`, so
//! the commands run with their defaults.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use cluster_tests::admin::Metrics;
use cluster_tests::crowd::{Crowd, ORIGIN};
use cluster_tests::rack::{Process, command, run, smartswitch_binary};
use cluster_tests::wait;
use serde_json::Value;

use crate::site::MIB;

const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");
const DEADLINE: Duration = Duration::from_secs(90);
const UPLINK_MBIT: u32 = 1000;
const FILE_BYTES: usize = 4 * MIB;
/// The random bytes in the layer that `image.py` makes.
const LAYER_BYTES: f64 = 8e6;
const RUN: &str = "smartswitch run --config /etc/smartswitch/node.toml";
/// The first process of a machine. `$1` is the name of the machine, and `$2` the address of the registry.
const BOOT: &str = r#"
    hostname "$1"
    mount -t tmpfs run /run
    mkdir /run/upper /run/work lib
    mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work etc /etc
    mount --bind lib /var/lib
    rm -rf /etc/smartswitch /etc/containerd/certs.d
    sed -i '/^smartswitch:/d' /etc/passwd /etc/group
    echo "$2 registry.example" >> /etc/hosts
    echo booted
    exec sleep infinity"#;

/// All its processes end when it is dropped.
struct Machine {
    first: Process,
    home: PathBuf,
}

impl Machine {
    fn boot(crowd: &Crowd, rack: usize) -> Self {
        let name = format!("machine{rack}");
        let home = crowd.path(&name);
        fs::create_dir(&home).unwrap();
        symlink(smartswitch_binary().unwrap(), home.join("smartswitch")).unwrap();
        let mut boot = crowd.racks()[rack].command("unshare").unwrap();
        boot.args(["--mount", "--uts", "--pid", "--kill-child", "--mount-proc", "bash", "-ec", BOOT, "boot"]);
        boot.args([name, crowd.racks()[ORIGIN].address.to_string()]).current_dir(&home);
        let mut first = Process::start("boot", &home, &mut boot).unwrap();
        first.wait_line("booted", DEADLINE).unwrap();
        Self { first, home }
    }

    fn shell(&self, script: &str) -> Command {
        let (mut shell, first) = (command(None, "nsenter").unwrap(), self.first.children()[0].to_string());
        shell.args(["--target", &first, "--mount", "--uts", "--pid", "--net", "--wd"]);
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.home.display());
        shell
            .args(["bash", "-o", "pipefail", "-ec", script])
            .env_clear()
            .env("PATH", path)
            .env("HOME", &self.home);
        shell
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    fn run(&self, script: &str) -> String {
        run(&mut self.shell(script), "").unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs a script that starts a node in the background. Returns its output once the node is ready.
    fn start(&self, script: &str) -> String {
        let mut shell = Process::start("node", &self.home, &mut self.shell(script)).unwrap();
        assert!(shell.wait_end(DEADLINE).unwrap().success(), "{script}\n{}", shell.log_tail());
        let ready = wait::until_true("the node", DEADLINE, || shell.output().contains("ready:"));
        assert!(ready.is_ok(), "{}", shell.log_tail());
        shell.output()
    }

    /// Runs a script until it succeeds with an output that `is_right`.
    #[track_caller]
    fn wait_for(&self, script: &str, is_right: impl Fn(&str) -> bool) {
        let mut last = None;
        let waited = wait::until_true(script, DEADLINE, || {
            last.insert(run(&mut self.shell(script), "")).as_deref().is_ok_and(&is_right)
        });
        assert!(waited.is_ok(), "{script}: {last:?}");
    }

    /// Waits until the directory lists so many nodes for an origin.
    #[track_caller]
    fn wait_for_origin(&self, name: &str, nodes: usize) {
        let script = format!("smartswitch directory ls /origin/{name}");
        self.wait_for(&script, |listed| listed.matches("/web ").count() == nodes);
    }

    #[track_caller]
    fn wait_for_directory(&self, nodes: usize, voters: usize) {
        self.wait_for("smartswitch directory status --json", |text| {
            let status: Value = serde_json::from_str(text).unwrap();
            let members = status["shards"][0]["members"].as_array().unwrap();
            let voting = members.iter().filter(|member| member["role"] != "learner").count();
            (status["nodes"].as_array().unwrap().len(), voting) == (nodes, voters)
        });
    }

    /// Returns the bytes that clients of the node got from a source.
    fn bytes_from(&self, source: &str) -> f64 {
        Metrics::parse(&self.run("curl -s 127.0.0.1:9311/metrics | grep ^smartswitch_content_bytes_total"))
            .sum(source)
    }
}

fn racks(count: usize) -> Crowd {
    Crowd::build(&Vec::from_iter((1..=count).map(|rack| rack.to_string())), UPLINK_MBIT, FILE_BYTES).unwrap()
}

fn token_in(output: &str) -> &str {
    output.split_whitespace().find(|word| word.starts_with("ssw1.")).unwrap()
}

#[test]
fn long_three_machines_become_a_fabric_and_a_fourth_joins_under_load() {
    let crowd = racks(4);
    let [first, second, third, fourth] = [1, 2, 3, 4].map(|rack| Machine::boot(&crowd, rack));
    let (url, file) = (format!("http://{}:8000/", crowd.racks()[ORIGIN].address), crowd.file());
    let read =
        |origin: &str| format!("curl -sSf 127.0.0.1:9340/{origin}/model.bin | cmp - {}", file.display());
    let origins = format!(
        "[[origin]]\nname = 'web'\nurl = '{url}'\n[[origin]]\nname = 'folder'\npath = '{}'\n\
         [[origin]]\nname = 'private'\nurl = '{}'",
        crowd.path("files").display(),
        url.replace("//", "//user:hunter2@"),
    );
    let output = first.start(&format!(
        "smartswitch init --capacity 0\necho \"{origins}\" >> /etc/smartswitch/node.toml\n{RUN} &"
    ));
    assert!(output.contains(RUN) && output.contains("10.77.0.0/16"), "{output}");
    let join = format!("smartswitch join {} --capacity 0", token_in(&output));
    let output = second.start(&format!("{join}\n{RUN} &"));
    assert!(output.contains("folder, private: through the first node"), "{output}");
    second.run("! grep -r -e hunter2 -e '^path' /etc/smartswitch");
    second.wait_for_directory(2, 1);

    // The third machine is as the package leaves it, and its node runs as the service's user.
    third.run(
        "echo smartswitch:x:9311:9311::/:/bin/false >> /etc/passwd; echo smartswitch:x:9311: >> /etc/group
         install -d -m 0750 -g smartswitch /etc/smartswitch
         echo '[embedded]' | install -m 0640 -g smartswitch /dev/stdin /etc/smartswitch/node.toml
         install -d -m 0700 -o smartswitch -g smartswitch /var/lib/smartswitch
         touch /run/smartswitch; mount --bind smartswitch /run/smartswitch",
    );
    let output =
        third.start(&format!("{join}\nsetpriv --reuid 9311 --regid 9311 --clear-groups /run/{RUN} &"));
    assert!(output.contains("systemctl restart smartswitch") && output.contains("memcached"), "{output}");
    assert_eq!(
        third.run("stat -c '%U %a' /var/lib/smartswitch/pki{,/node.key}"),
        "smartswitch 700\nsmartswitch 600\n"
    );
    for machine in [&first, &second, &third] {
        machine.wait_for_directory(3, 3);
        machine.wait_for_origin("web", 3);
        machine.wait_for("curl -s 127.0.0.1:9340/", |listed| {
            listed.contains("folder/") && listed.contains("private/")
        });
    }

    // No read of any origin fails in the three racks while the fourth joins.
    let (reads, rounds) = (["web", "folder", "private"].map(read).join("\n"), AtomicUsize::new(0));
    let more_load = || {
        let before = rounds.load(Relaxed);
        wait::until_true("more reads", DEADLINE, || rounds.load(Relaxed) >= before + 3).unwrap();
    };
    thread::scope(|scope| {
        let joining = scope.spawn(|| {
            more_load();
            let command = first.run("smartswitch token create --ttl 1h");
            fourth.start(&format!("{} --capacity 0\n{RUN} &\necho $! > node.pid", command.trim()));
            fourth.wait_for_origin("web", 4);
            fourth.wait_for_directory(4, 3);
            // Until a new node has loaded the lists of nodes and origins, it reads from the origin.
            fourth.wait_for("curl -s 127.0.0.1:9340/", |listed| listed.contains("folder/"));
            fourth.run(&read("web"));
            more_load();
        });
        for machine in [&first, &second, &third].into_iter().cycle().take_while(|_| !joining.is_finished()) {
            machine.run(&reads);
            rounds.fetch_add(1, Relaxed);
        }
    });
    assert_eq!(fourth.bytes_from("origin"), 0.0);
    assert!(fourth.bytes_from("nodes") >= FILE_BYTES as f64);
    for machine in [&first, &second, &third, &fourth] {
        machine.wait_for("smartswitch status", |status| status.contains("the certificate is valid"));
    }
    let listed = first.run("smartswitch token list");
    assert!(["machine2", "machine3", "machine4"].iter().all(|name| listed.contains(name)), "{listed}");

    // Without the first node, one that is no voter restarts, finds the directory, and reaches the origin.
    drop(first);
    fourth.run("kill -KILL $(cat node.pid)");
    fourth.wait_for("ss -Hltun", str::is_empty);
    fourth.start(&format!("{RUN} &"));
    fourth.wait_for("smartswitch directory ls /node", |listed| listed.contains("machine4"));
    fourth.run(&read("web"));
}

#[test]
fn long_the_commands_of_the_tutorial_work_as_they_are_written() {
    let crowd = racks(2);
    let [registry, first, second] = [ORIGIN, 1, 2].map(|rack| Machine::boot(&crowd, rack));
    registry.run(concat!(
        "echo \"{version: 0.1, storage: {filesystem: {rootdirectory: registry}}, http: {addr: ':5000'}}\" > registry.yml
         docker-registry serve registry.yml > registry.log 2>&1 &
         python3 '",
        env!("CARGO_MANIFEST_DIR"),
        "/clients/web/image.py' app"
    ));
    let push = "skopeo --insecure-policy copy --dest-tls-verify=false oci:app:1 docker://registry.example:5000/team/app:1";
    registry.wait_for(push, |_| true);
    for machine in [&first, &second] {
        machine.run(
            "echo \"version = 2\ndisabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt', \
             'io.containerd.snapshotter.v1.aufs']\" > containerd.toml
             containerd -c containerd.toml > containerd.log 2>&1 &",
        );
        machine.wait_for("ctr version", |_| true);
    }
    let sent = || registry.run("awk '/eth0:/ { print $10 }' /proc/net/dev").trim().parse::<f64>().unwrap();
    let (before, mut token, mut started, mut output) = (sent(), String::new(), 0, String::new());
    let mut foreground: Option<Process> = None;

    for block in TUTORIAL.split("\nOn ").skip(1) {
        let machines = match block.split([',', ':']).next().unwrap() {
            "machine 1" => vec![&first],
            "machine 2" => vec![&second],
            "both machines" => vec![&first, &second],
            other => panic!("unknown machine: {other}"),
        };
        let script =
            block.split("```").nth(1).unwrap().strip_prefix("sh\n").unwrap().replace("TOKEN", &token);
        if block.contains("Ctrl-C") {
            let mut shell = foreground.take().unwrap();
            run(command(None, "kill").unwrap().args(["-INT", &shell.children()[0].to_string()]), "").unwrap();
            assert!(shell.wait_end(DEADLINE).unwrap().success(), "{}", shell.log_tail());
        }
        for machine in machines {
            if script.starts_with("smartswitch run") {
                let mut shell = Process::start("mirror", &machine.home, &mut machine.shell(&script)).unwrap();
                shell.wait_line("ready:", DEADLINE).unwrap();
                foreground = Some(shell);
                continue;
            }
            if !script.ends_with("&\n") {
                output = machine.run(&script);
                continue;
            }
            output = machine.start(&script);
            // A person takes longer to type the next command.
            started += 1;
            machine.wait_for_origin("registry.example", started);
        }
        if script.starts_with("smartswitch init") {
            token_in(&output).clone_into(&mut token);
        }
    }
    assert_eq!(TUTORIAL.matches("```").count(), 2 * TUTORIAL.matches("\nOn ").count(), "a block was not run");
    assert!(Metrics::parse(&output).sum("nodes") >= LAYER_BYTES, "{output}");
    assert!((1.0..1.2).contains(&((sent() - before) / LAYER_BYTES)), "the registry sent {}", sent() - before);
}
