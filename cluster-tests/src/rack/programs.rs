//! Finds programs and runs them to their end. An error has their output.

use crate::RackError;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The Debian package of each program that tests may use.
const PACKAGES: &[(&str, &str)] = &[
    ("ip", "iproute2"),
    ("bridge", "iproute2"),
    ("ethtool", "ethtool"),
    ("etcd", "etcd-server"),
    ("memcached", "memcached"),
    ("memccapable", "libmemcached-tools"),
    ("setpriv", "util-linux"),
    ("nutcracker", "nutcracker"),
    ("nft", "nftables"),
    ("nginx", "nginx-light"),
    ("tc", "iproute2"),
    ("curl", "curl"),
    ("wget", "wget"),
    ("tcpdump", "tcpdump"),
    ("ping", "iputils-ping"),
    ("dpdk-testpmd", "dpdk-dev"),
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("/usr/bin/perl", "perl"),
    ("/usr/bin/php", "php-cli"),
    ("/usr/bin/python3", "python3"),
    ("/usr/bin/ruby", "ruby"),
];

/// Where `program` is.
///
/// # Errors
/// [`RackError::Missing`] with the Debian package to install.
pub fn find_program(program: &str) -> Result<PathBuf, RackError> {
    let path = std::env::var("PATH").unwrap_or_default();
    let places = path.split(':').chain(["/usr/sbin", "/sbin", "/usr/bin", "/bin"]);
    let found = places.map(|place| PathBuf::from(place).join(program)).find(|file| file.is_file());
    let package =
        PACKAGES.iter().find(|(name, _)| *name == program).map_or("the package that has it", |p| p.1);
    found.ok_or_else(|| RackError::Missing { program: program.to_owned(), package })
}

/// Returns a command that runs a program, in a network namespace if one is given.
///
/// # Errors
/// [`RackError::Missing`] if the program is not installed.
pub fn command(namespace: Option<&str>, program: &str) -> Result<Command, RackError> {
    let program = find_program(program)?;
    let Some(namespace) = namespace else { return Ok(Command::new(program)) };
    let mut command = Command::new(find_program("ip")?);
    command.args(["netns", "exec", namespace]).arg(program);
    Ok(command)
}

/// Runs a command to its end, and returns what it prints.
///
/// # Errors
/// [`RackError::Command`] with its output, if it fails.
pub fn run(command: &mut Command, input: &str) -> Result<String, RackError> {
    let name = format!("{command:?}");
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = pipes.spawn().map_err(RackError::io(&name))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that ends before it has read everything says why on its own.
        _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().map_err(RackError::io(&name))?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(printed);
    }
    Err(RackError::Command { command: name, output: printed + &String::from_utf8_lossy(&output.stderr) })
}

/// Runs `ip`. Spaces divide the arguments.
pub(crate) fn ip(arguments: &str) -> Result<String, RackError> {
    run(command(None, "ip")?.args(arguments.split(' ')), "")
}

/// Runs several commands of `ip` in a namespace.
pub(crate) fn ip_batch(namespace: &str, lines: &[String]) -> Result<(), RackError> {
    lines.iter().try_for_each(|line| ip(&format!("-n {namespace} {line}")).map(drop))
}
