#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

use std::assert_matches;
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};

use naming::Name;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::Mode;
use tempfile::TempDir;

use super::version::TICK;
use super::*;

struct Served {
    place: TempDir,
    folder: Folder,
}

impl Served {
    /// Serves `inside`; `outside` lies beside it.
    fn new() -> Self {
        let place = TempDir::new().unwrap();
        std::fs::create_dir_all(place.path().join("inside/sub")).unwrap();
        std::fs::write(place.path().join("inside/sub/a"), "alpha").unwrap();
        std::fs::write(place.path().join("outside"), "secret").unwrap();
        let folder = Folder::open(&place.path().join("inside")).unwrap();
        Self { place, folder }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.place.path().join("inside").join(name)
    }

    fn find(&self, name: &str) -> Result<Thing, OriginError> {
        self.folder.find_now(name.parse::<Name>().unwrap().as_name())
    }

    /// Writes a file of two chunks, and describes it. The next change gets another time.
    fn large(&self, name: &str) -> File {
        std::fs::write(self.path(name), vec![1; 2 * chunk::CHUNK_LEN as usize]).unwrap();
        std::thread::sleep(TICK);
        self.find(&format!("/{name}")).unwrap().file.unwrap()
    }

    fn read(&self, name: &str, file: File) -> Result<Bytes, OriginError> {
        let chunk = self.folder.read_now(name.parse::<Name>().unwrap().as_name(), file, 0)?;
        Ok(chunk::data(&chunk).unwrap())
    }
}

#[tokio::test]
async fn a_lookup_does_not_wait_for_reads() {
    let served = Served::new();
    let name: Name = "/sub/a".parse().unwrap();
    let _reads = served.folder.read_threads.try_acquire_many(MAX_THREADS as u32).unwrap();
    let found = tokio::time::timeout(Duration::from_secs(30), served.folder.find(name.as_name())).await;
    assert_eq!(found.unwrap().unwrap().file.unwrap().length, 5);
}

#[test]
fn files_and_folders_are_found() {
    let served = Served::new();
    let file = served.find("/sub/a").unwrap().file.unwrap();
    assert_eq!((file.length, served.read("/sub/a", file).unwrap()), (5, Bytes::from("alpha")));
    let entries = served.find("/").unwrap().entries;
    assert_eq!((entries.len(), &entries[0].name[..], entries[0].is_folder), (1, &b"sub"[..], true));
    for gone in ["/b", "/sub/a/b", "/sub/b"] {
        assert_eq!(served.find(gone).unwrap_err(), OriginError::Gone);
    }
}

#[test]
fn nothing_outside_the_folder_is_served() {
    let served = Served::new();
    symlink("../outside", served.path("up")).unwrap();
    symlink(served.place.path().join("outside"), served.path("absolute")).unwrap();
    symlink("..", served.path("parent")).unwrap();
    symlink("sub/a", served.path("good")).unwrap();
    symlink(served.path("sub"), served.path("latest")).unwrap();
    assert_eq!(served.find("/latest/a").unwrap(), served.find("/sub/a").unwrap());
    for name in ["/up", "/absolute", "/parent/outside"] {
        assert_matches!(served.find(name), Err(OriginError::Refused(_)), "{name}");
    }
    // Components of a name may hold anything.
    for name in ["/%2E%2E/outside", "/sub%2Fa", "/...", "/sub%00"] {
        let Ok(name) = name.parse::<Name>() else { continue };
        assert_eq!(served.folder.find_now(name.as_name()).unwrap_err(), OriginError::Gone, "{name}");
    }
    let names: Vec<_> = served.find("/").unwrap().entries.into_iter().map(|entry| entry.name).collect();
    assert_eq!(names, ["good", "latest", "sub"]);
}

#[test]
fn pipes_and_unreadable_files_are_refused_at_once() {
    let served = Served::new();
    nix::unistd::mkfifo(&served.path("pipe"), Mode::S_IRWXU).unwrap();
    assert_matches!(served.find("/pipe"), Err(OriginError::Refused(_)));
    assert_eq!(served.find("/").unwrap().entries.len(), 1);
}

#[test]
fn a_changed_file_is_another_version() {
    let served = Served::new();
    let old = served.find("/sub/a").unwrap().file.unwrap();
    std::fs::write(served.path("new"), "omega").unwrap();
    std::fs::rename(served.path("new"), served.path("sub/a")).unwrap();
    let new = served.find("/sub/a").unwrap().file.unwrap();
    assert_ne!(old.version, new.version);
    assert_eq!(served.read("/sub/a", old).unwrap_err(), OriginError::Changed);
    assert_eq!(served.read("/sub/a", new).unwrap(), "omega");
}

#[tokio::test]
async fn a_reader_gets_the_replaced_file_to_its_end() {
    let served = Served::new();
    let old = served.find("/sub/a").unwrap().file.unwrap();
    assert_eq!(served.read("/sub/a", old).unwrap(), "alpha");
    std::fs::write(served.path("new"), "omega").unwrap();
    std::fs::rename(served.path("new"), served.path("sub/a")).unwrap();
    assert_eq!(served.read("/sub/a", old).unwrap(), "alpha");
    let new = served.find("/sub/a").unwrap().file.unwrap();
    assert_eq!(served.read("/sub/a", new).unwrap(), "omega");
    // Written in place, the old version is gone.
    std::fs::write(served.path("sub/a"), "gamma").unwrap();
    assert_eq!(served.read("/sub/a", new).unwrap_err(), OriginError::Changed);
}

#[test]
fn a_file_with_the_size_and_time_of_the_old_one_is_another_version() {
    let served = Served::new();
    let time = std::time::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    let write = |text: &str| {
        std::fs::write(served.path("b"), text).unwrap();
        Opened::options().write(true).open(served.path("b")).unwrap().set_modified(time).unwrap();
        served.find("/b").unwrap().file.unwrap()
    };
    let old = write("one");
    served.read("/b", old).unwrap();
    assert_ne!(write("two").version, old.version);
}

#[test]
fn a_replaced_folder_is_served() {
    let served = Served::new();
    std::fs::rename(served.path(""), served.place.path().join("old")).unwrap();
    assert_matches!(served.find("/sub/a"), Err(OriginError::Unavailable(_)));
    std::fs::create_dir(served.path("")).unwrap();
    std::fs::write(served.path("b"), "beta").unwrap();
    assert_eq!(served.find("/b").unwrap().file.unwrap().length, 4);
}

#[test]
fn a_file_is_read_when_the_next_write_changes_its_time() {
    let served = Served::new();
    std::fs::write(served.path("new"), "omega").unwrap();
    served.read("/new", served.find("/new").unwrap().file.unwrap()).unwrap();
    let modified = served.path("new").metadata().unwrap().modified().unwrap();
    assert!(modified.elapsed().unwrap() >= TICK);
}

#[tokio::test]
async fn a_version_outlives_its_path_before_its_first_read() {
    let served = Served::new();
    let [removed, renamed, linked] = ["removed", "renamed", "linked"].map(|name| served.large(name));
    std::fs::remove_file(served.path("removed")).unwrap();
    std::fs::rename(served.path("renamed"), served.path("renamed.old")).unwrap();
    std::fs::hard_link(served.path("linked"), served.path("linked.old")).unwrap();
    std::fs::rename(served.path("sub/a"), served.path("linked")).unwrap();
    for (name, file) in [("/removed", removed), ("/renamed", renamed), ("/linked", linked)] {
        assert_eq!(served.read(name, file).map(|data| data[0]), Ok(1), "{name}");
    }
}

#[tokio::test]
async fn small_files_leave_room_for_large_ones() {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let served = Served::new();
    let before = served.large("before");
    for number in 0..reading::MAX_OPEN {
        std::fs::write(served.path(&number.to_string()), "small").unwrap();
        served.find(&format!("/{number}")).unwrap();
    }
    for (name, file) in [("before", before), ("after", served.large("after"))] {
        std::fs::remove_file(served.path(name)).unwrap();
        assert!(served.read(&format!("/{name}"), file).is_ok(), "{name}");
    }
}

#[tokio::test]
async fn a_growing_file_is_served_as_long_as_it_was() {
    let served = Served::new();
    let old = served.find("/sub/a").unwrap().file.unwrap();
    Opened::options().append(true).open(served.path("sub/a")).unwrap().write_all(b"bet").unwrap();
    assert_eq!(served.read("/sub/a", old).unwrap(), "alpha");
    assert_eq!(served.read("/sub/a", served.find("/sub/a").unwrap().file.unwrap()).unwrap(), "alphabet");
    std::fs::write(served.path("sub/a"), "longer, but no append").unwrap();
    assert_eq!(served.read("/sub/a", old).unwrap_err(), OriginError::Changed);
}

#[tokio::test]
async fn a_write_that_restores_the_time_ends_a_version() {
    let served = Served::new();
    let old = served.large("b");
    let writer = Opened::options().write(true).open(served.path("b")).unwrap();
    let time = writer.metadata().unwrap().modified().unwrap();
    writer.write_all_at(b"new", chunk::CHUNK_LEN / 2).unwrap();
    writer.set_modified(time).unwrap();
    assert_eq!(served.read("/b", old).err(), Some(OriginError::Changed));
}

#[test]
fn a_folder_whose_entries_are_hidden_is_not_listed_as_empty() {
    let served = Served::new();
    let allow =
        |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    allow(served.place.path(), 0o755);
    allow(&served.path("sub"), 0o444);
    // Root may look into any folder, so this thread acts as nobody. Other users stay who they are.
    let user = nix::unistd::setfsuid(65534.into());
    let listed = served.find("/sub");
    nix::unistd::setfsuid(user);
    allow(&served.path("sub"), 0o755);
    assert_matches!(listed, Err(OriginError::Refused(_)), "{listed:?}");
}

#[test]
fn a_file_is_confirmed_without_waiting_until_anything_about_it_changes() {
    type Change = fn(&Served) -> std::io::Result<()>;
    let changes: [Change; 6] = [
        |served| std::fs::write(served.path("sub/a"), "omega"),
        |served| std::fs::rename(served.place.path().join("outside"), served.path("sub/a")),
        |served| std::fs::remove_file(served.path("sub/a")),
        |served| std::fs::set_permissions(served.path("sub/a"), std::fs::Permissions::from_mode(0o000)),
        |served| std::fs::rename(served.path(""), served.place.path().join("former")),
        |served| {
            std::fs::rename(served.path("sub"), served.place.path().join("moved"))?;
            symlink("../moved", served.path("sub"))
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let served = Served::new();
        symlink("sub", served.path("link")).unwrap();
        let names = ["/sub/a", "/link/a"].map(|name| name.parse::<Name>().unwrap());
        let files =
            names.each_ref().map(|name| served.folder.find_now(name.as_name()).unwrap().file.unwrap());
        let confirmed = || names.each_ref().map(|name| served.folder.find_unchanged(name.as_name()));
        assert_eq!(confirmed(), [None; 2], "a new file may still grow");
        // The kernel refuses a cached lookup while something else is renamed or mounted, or a link's access time is due.
        let is_confirmed = |_| {
            std::thread::sleep(TICK);
            for (name, file) in names.iter().zip(files) {
                let opened = served.folder.opened(name.as_name()).unwrap();
                served.folder.unchanged.insert(name.as_name(), &opened, &opened.metadata().unwrap(), file);
            }
            confirmed() == files.map(Some)
        };
        assert!((0..1000).any(is_confirmed));
        change(&served).unwrap();
        assert_eq!(confirmed(), [None; 2], "change {index}");
    }
}
