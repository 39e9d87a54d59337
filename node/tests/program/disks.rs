//! The disks of both caches: their space, damage to their files, and a drive that dies.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use nix::sys::statvfs::statvfs;

use crate::support::{Node, agent, assert_has, fresh_directory, said, smartswitch, wait};

/// A folder for one test, with a folder `drive` for the caches. It is removed when this is dropped.
struct Place(PathBuf);

impl Place {
    fn new() -> Self {
        let place = Self(fresh_directory());
        place.shell("mkdir drive files && echo hello > files/a");
        place
    }

    /// The same with an ext4 filesystem of 4 GiB as `drive`. Only this thread and its children see it.
    fn with_drive() -> Self {
        Self::with_ext4("-T largefile4", "drive")
    }

    /// Mounts an ext4 filesystem of 4 GiB at `folder`. `options` are for `mkfs.ext4`.
    fn with_ext4(options: &str, folder: &str) -> Self {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let place = Self::new();
        place.shell(&format!(
            "mount --make-rprivate / && truncate -s 4G image && mkfs.ext4 -q -m 0 -O ^has_journal {options} image \
             && mount -o loop,noinit_itable image {folder}"
        ));
        place
    }

    fn shell(&self, script: &str) {
        said(Command::new("sh").args(["-c", script]).current_dir(&self.0), 0);
    }

    /// Writes a configuration with these capacities, and returns its path.
    fn configure(&self, embedded: &str, content: &str) -> PathBuf {
        let (file, drive, files) = (self.0.join("node.toml"), self.0.join("drive"), self.0.join("files"));
        let listen = "listen = '127.0.0.1:0'";
        let text = format!(
            "[admin]\n{listen}\n[embedded]\n{listen}\nmemory = '32MiB'\ndisk = {drive:?}\ncapacity = '{embedded}'\n\
             [content]\n{listen}\ndisk = {drive:?}\ncapacity = '{content}'\n[[origin]]\nname = 'files'\npath = {files:?}\n"
        );
        fs::write(&file, text).unwrap();
        file
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        _ = Command::new("umount").args(["--lazy", "drive", "files"]).current_dir(&self.0).output();
        _ = fs::remove_dir_all(&self.0);
    }
}

fn check(file: &Path, code: i32) -> String {
    smartswitch(&["check", file.to_str().unwrap()], code)
}

/// Checks that both caches serve, and that a load balancer keeps the node.
fn assert_serves(node: &Node) {
    assert_eq!(node.ask("set b 0 0 1\r\n2\r\nget b\r\n"), "STORED\r\nVALUE b 0 1\r\n2\r\nEND\r\n");
    let url = format!("http://{}/files/a", node.address("files http://"));
    assert_eq!(agent().get(url).call().unwrap().body_mut().read_to_string().unwrap(), "hello\n");
    assert_eq!(["/healthz/memcached", "/healthz/content"].map(|path| node.http(path).0), [200, 200]);
}

#[test]
fn a_capacity_that_is_no_share_or_too_small_is_refused() {
    let place = Place::new();
    let report = check(&place.configure("101%", "1MiB"), 1);
    assert_has(
        &report,
        &["`101%` is not a whole percentage", "1MiB is too small", "at least 1GiB, or a share"],
    );
}

#[test]
fn root_caches_take_their_share_and_leave_a_floor() {
    let place = Place::with_drive();
    let free_percent = || {
        statvfs(&place.0.join("drive")).map(|drive| 100 * drive.blocks_available() / drive.blocks()).unwrap()
    };
    assert_has(
        &check(&place.configure("10%", "1%"), 0),
        &["1% of the filesystem is less than 1GiB", "warnings: 1"],
    );
    let file = place.configure("10%", "50%");
    let node = Node::start_file(&file);
    assert_eq!(node.metric("smartswitch_embedded_disk_limit_bytes"), f64::from(384 << 20));
    assert!((40..45).contains(&free_percent()), "{}", free_percent());
    assert_has(&check(&file, 0), &["no problems"]);
    drop(node);

    for (embedded, content) in [("64MiB", "200GiB"), ("200GiB", "1GiB")] {
        place.shell("rm -r drive/smartswitch-*");
        let file = place.configure(embedded, content);
        assert_has(&check(&file, 0), &["`capacity` is 204800 MiB, but", "warnings: 1"]);
        assert_serves(&Node::start_file(&file));
        assert!((5..10).contains(&free_percent()), "{embedded}, {content}: {}", free_percent());
    }
}

#[test]
fn root_the_file_cache_leaves_the_configured_share_free() {
    let place = Place::with_drive();
    let file = place.configure("64MiB", "100%");
    // The second start returns space that the first one has allocated.
    for percent in [20, 50] {
        place.shell(&format!("sed -i '/^keep_free/d; /100%/a keep_free_percent = {percent}' node.toml"));
        assert_serves(&Node::start_file(&file));
        let drive = statvfs(&place.0.join("drive")).unwrap();
        let free = 100 * drive.blocks_available() / drive.blocks();
        assert!((percent..percent + 6).contains(&free), "{free} % in place of {percent} %");
    }
}

#[test]
fn root_a_dead_drive_is_reported_while_the_node_serves_from_memory() {
    let place = Place::with_drive();
    let file = place.configure("64MiB", "1GiB");
    let node = Node::start_file(&file);
    assert_has(
        &node.run("status", 0),
        &["disk: 0 of 64 MiB used", "disk: 0 of 896 MiB allocated, data: 0.0 MiB", "I/O errors: 0"],
    );
    // EXT4_IOC_SHUTDOWN: the filesystem answers everything with an I/O error from now on.
    place.shell(r#"python3 -c 'import fcntl, os; fcntl.ioctl(os.open("drive", 0), 0x8004587D, (2).to_bytes(4, "little"))'"#);
    let assert_reported = |node: &Node| {
        wait("both faults", || (node.metric("smartswitch_part_faults") == 2.0).then_some(()));
        assert_has(&node.run("status", 1), &["FAULT: the disk", "parts with a fault: memcached, content"]);
        for metric in ["content_disk_bypassed", "content_disk_errors_total", "embedded_disk_errors_total"] {
            assert!(node.metric(&format!("smartswitch_{metric}")) > 0.0, "{metric}");
        }
        assert_serves(node);
    };
    assert_reported(&node);
    drop(node);
    assert_reported(&Node::start_file(&file));
}

#[test]
fn root_a_folder_whose_times_are_whole_seconds_gives_no_old_bytes() {
    // Inodes of 128 bytes have no space for nanoseconds.
    let place = Place::with_ext4("-I 128", "files");
    let node = Node::start_file(&place.configure("64MiB", "1GiB"));
    let url = format!("http://{}/files/a", node.address("files http://"));
    for text in ["one", "two", "six"] {
        fs::write(place.0.join("files/a"), text).unwrap();
        assert_eq!(agent().get(&url).call().unwrap().body_mut().read_to_string().unwrap(), text);
    }
}

#[test]
fn damage_to_the_files_of_memcached_costs_only_items() {
    let place = Place::new();
    let file = place.configure("64MiB", "1GiB");
    let overwrite = r"printf '\377\0\377' | dd of=FILE bs=1 seek=20 conv=notrunc";
    let (truncate, remove, replace) = ("truncate -s 21 FILE", "rm FILE", "rm FILE && mkdir FILE");
    // Only the first item lies at the start of the file.
    let damages = [("keys", overwrite), ("keys", truncate), ("keys", remove)]
        .into_iter()
        .chain([overwrite, truncate, remove, replace].map(|damage| ("keys-index", damage)))
        .chain([("keys", replace)]);
    let mut node = Node::start_file(&file);
    for (name, damage) in damages {
        node.ask("set a 0 0 1\r\n1\r\n");
        assert!(node.stop(Signal::SIGTERM).success());
        place.shell(&damage.replace("FILE", &format!("drive/smartswitch-{name}")));
        node = Node::start_file(&file);
        assert_eq!(node.ask("get a\r\n"), "END\r\n", "{name}: {damage}");
        assert_serves(&node);
    }
    assert_has(&node.run("status", 1), &["Is a directory"]);
}

#[test]
fn only_the_nodes_user_reads_what_it_stores_also_in_existing_folders() {
    let place = Place::new();
    let file = place.configure("64MiB", "1GiB");
    let sections = format!("[directory]\n[node]\ndata = {:?}\n", place.0.join("data"));
    fs::write(&file, fs::read_to_string(&file).unwrap() + &sections).unwrap();
    place.shell("mkdir data && echo notes > drive/notes && chmod -R go+rX .");
    let run = || {
        let mut node =
            Node::start_after("umask 022", &["--config", file.to_str().unwrap()], Stdio::inherit());
        assert_serves(&node);
        node.wait_metric("smartswitch_directory_leads", 1.0);
        let backup = place.0.join("backup");
        _ = fs::remove_file(&backup);
        node.run(&format!("directory backup {}", backup.display()), 0);
        assert!(node.stop(Signal::SIGTERM).success());
    };
    // Lists what others can reach. A closed folder protects all that is in it.
    let open_to_others = |paths: &str| {
        let script = format!("find {paths} ! -perm /077 -prune -o -print | sort");
        said(Command::new("sh").args(["-c", &script]).current_dir(&place.0), 0)
    };
    run();
    assert_eq!(open_to_others("backup data drive"), "data\ndrive\ndrive/notes\n");

    place.shell("cp -r data/directory data/directory.before-1 && chmod -R go+rX data/directory* drive");
    run();
    assert_eq!(open_to_others("data/directory* drive"), "drive\ndrive/notes\n");
}
