//! rsyslog as a relay, to compare filters with.

use std::fs;
use std::net::SocketAddrV4;

use crate::rack::{Host, Process};
use crate::{RackError, wait};

/// Starts a relay on `host` that listens on the UDP port of `collector`. It forwards the lines that meet `condition`, unchanged.
///
/// The condition is in RainerScript, such as `$syslogseverity <= 4`. If it names a field, such as `$!status`, the relay parses each
/// message as JSON first.
///
/// # Errors
/// If `ops/setup test` has not unpacked rsyslog, or if it does not start.
pub fn start_relay(host: &Host, condition: &str, collector: SocketAddrV4) -> Result<Process, RackError> {
    let root = crate::cache().join("rsyslog/usr");
    let modules = root.join(format!("lib/{}-linux-gnu/rsyslog", std::env::consts::ARCH));
    fs::metadata(&modules).map_err(RackError::io("find rsyslog, which `ops/setup test` fetches"))?;

    let file = host.directory.join("rsyslog.conf");
    fs::write(&file, config(condition, collector))
        .map_err(RackError::io(format!("write {}", file.display())))?;
    let mut command = host.command(&root.join("sbin/rsyslogd").to_string_lossy())?;
    command.args(["-n", "-iNONE", "-f"]).arg(file).arg("-M").arg(modules);
    // Without this variable, rsyslog would write its own messages to the machine's log.
    command.env("RSYSLOG_DFLT_LOG_INTERNAL", "1");
    let mut process = Process::start("rsyslog", &host.directory, &mut command)?;

    let port = format!(":{}", collector.port());
    let listens = |_: &Process| {
        host.exec("ss", &["-Hlun4", "sport", port.as_str()]).is_ok_and(|sockets| !sockets.is_empty())
    };
    process.wait_ready("its socket", wait::DEADLINE, listens)?;
    Ok(process)
}

fn config(condition: &str, collector: SocketAddrV4) -> String {
    let address = collector.ip();
    let port = collector.port();
    let parser = if condition.contains("$!") { r#"action(type="mmjsonparse" cookie="")"# } else { "" };
    // The main ruleset gets only rsyslog's own messages, and must not be empty.
    format!(
        r#"global(net.enableDNS="off" abortOnUncleanConfig="on")
module(load="imudp")
module(load="mmjsonparse")
template(name="unchanged" type="string" string="%rawmsg%")
ruleset(name="relay") {{
  {parser}
  if {condition} then action(type="omfwd" target="{address}" port="{port}" template="unchanged")
}}
input(type="imudp" port="{port}" ruleset="relay")
action(type="omfile" file="/dev/stderr")
"#
    )
}
