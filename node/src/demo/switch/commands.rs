//! The commands that the demo invites its user to try.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{fs, io};

use node_part::terminal::say_lines;

use super::racks::{FILES_PORT, FILTER_WORD, Racks, SYSLOG_PORT, VIP};
use crate::demo::ORIGIN;
use crate::demo::commands::{own_command, shell_word};
use crate::demo::origin::MODEL;

/// Writes shell functions for the hosts into the demo's `folder`, and prints commands that use them.
pub(super) fn offer(racks: &Racks, folder: &Path) -> io::Result<()> {
    let hosts = folder.join("hosts");
    fs::create_dir(&hosts)?;
    for host in racks.hosts() {
        symlink(host.path(), hosts.join(&host.name))?;
    }
    let script = folder.join("functions.sh");
    fs::write(&script, functions(&shell_word(&hosts.to_string_lossy())))?;

    let script = shell_word(&script.to_string_lossy());
    let smartswitch = own_command();
    let [first, second] = &racks.racks;
    let collector = second.client_address();
    let node1 = first.node_address();
    let node2 = second.node_address();
    let vip = VIP.ip();
    let port = VIP.port();
    say_lines(format!(
        r"
Try these as root in another terminal:

  # This defines `memcache REQUEST` and `on HOST COMMAND`. `on client1 bash` opens a shell there.
  . {script}
  # Write and read a key over UDP.
  memcache 'set greeting 0 0 5\r\nhello'
  memcache 'get greeting'
  # Read it over TCP at the same address, as any stock client does.
  printf 'gets greeting\r\nquit\r\n' | on client1 nc {vip} {port}
  # Download a large file in each rack, and see where it came from.
  on client1 curl -fsS -D - -o /dev/null http://{node1}:{FILES_PORT}/{ORIGIN}/{MODEL} | grep x-cache
  on client2 curl -fsS -D - -o /dev/null http://{node2}:{FILES_PORT}/{ORIGIN}/{MODEL} | grep x-cache
  # Send two log lines. This terminal shows the one that arrives.
  on client1 logger -d -n {collector} -P {SYSLOG_PORT} 'all is well'
  on client1 logger -d -n {collector} -P {SYSLOG_PORT} '{FILTER_WORD}: the disk is full'
  # Read the counters. `on node1 {smartswitch} top` shows them live.
  on node1 curl -fsS http://127.0.0.1:9311/metrics | grep -E '^smartswitch_(pool_hits|pool_server_requests|filter)'"
    ));
    Ok(())
}

/// `hosts` is the quoted folder with a link to each namespace.
fn functions(hosts: &str) -> String {
    let ip = VIP.ip();
    let port = VIP.port();
    format!(
        r#"# Runs a command on a host, without your proxy.
on() (
  host=$1
  shift
  no_proxy='*' NO_PROXY='*' nsenter --net={hosts}/"$host" "$@"
)

# Sends a request from client1 to the pool, in one datagram with memcached's header of 8 bytes. Prints the reply.
memcache() {{
  printf '\0\1\0\0\0\1\0\0%b\r\n' "$1" | on client1 bash -c '
    exec 3<>/dev/udp/{ip}/{port}
    dd bs=64k iflag=fullblock status=none >&3
    timeout 5 dd bs=64k count=1 status=none <&3 | tail -c +9'
}}
"#
    )
}
