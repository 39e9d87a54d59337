//! Unix sockets of servers and of pools.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::support::daemon::Daemon;
use crate::support::{DEADLINE, Node, ask_line, assert_has, fresh_directory, refusal, wait, write_config};
use nix::sys::signal::Signal;

fn connect(path: &Path) -> BufReader<UnixStream> {
    let stream = UnixStream::connect(path).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    BufReader::new(stream)
}

#[test]
fn a_pool_and_its_servers_are_reached_by_unix_sockets() {
    let folder = fresh_directory();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
    let (one, two, pool) = (folder.join("one.sock"), folder.join("two.sock"), folder.join("pool.sock"));
    let _servers = [Daemon::memcached_at(&one), Daemon::memcached_at(&two)];
    // A file that a node has left behind.
    drop(std::os::unix::net::UnixListener::bind(&pool).unwrap());
    let text = |more: &str| {
        format!(
            "[admin]\nlisten = \"127.0.0.1:0\"\n[[pool]]\nname = \"web\"\nhash = \"md5\"\nlisten = \"unix:{}\"\n{more}\nserver = [{{ name = \"unix:{}\" }}, {{ name = \"two\", address = \"unix:{}\" }}]\n",
            pool.display(),
            one.display(),
            two.display()
        )
    };
    let file = write_config("unix-sockets", &text(""));
    let mut node = Node::start_file(&file);
    assert!(node.ready.contains(&format!("pool web unix:{}", pool.display())), "{}", node.ready);
    let mode = || fs::metadata(&pool).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o660);
    let mut client = connect(&pool);
    for number in 0..100 {
        assert_eq!(ask_line(&mut client, &format!("set k{number} 0 0 1\r\nx\r\n")), "STORED\r\n");
    }
    for server in [&one, &two] {
        let mut server = connect(server);
        server.get_mut().write_all(b"stats\r\n").unwrap();
        let items = server
            .lines()
            .map(Result::unwrap)
            .find_map(|line| line.strip_prefix("STAT curr_items ").map(str::to_owned));
        assert!(items.unwrap().parse::<u32>().unwrap() > 0);
    }

    // A second node does not take the socket away.
    assert_has(&refusal(&file), &["another process serves it"]);

    // The client stays connected over a reload.
    fs::write(&file, text("socket_mode = \"0600\"")).unwrap();
    node.run("reload", 0);
    assert_eq!(mode(), 0o600);
    assert_eq!(ask_line(&mut client, "delete k1\r\n"), "DELETED\r\n");
    assert_eq!(ask_line(&mut connect(&pool), "delete k2\r\n"), "DELETED\r\n");
    drop(client);
    assert!(node.stop(Signal::SIGTERM).success());
    wait("the end of the file", || (!pool.exists()).then_some(()));
}
