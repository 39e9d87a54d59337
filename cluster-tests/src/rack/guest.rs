//! Guests of a switch, which share their memory with it: a virtual machine, and `dpdk-testpmd`.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use super::{Process, find_program};
use crate::RackError;

/// Starts `dpdk-testpmd` on core 0. `device` has further arguments of its port, and `options` those of testpmd.
///
/// # Errors
/// If it cannot be started.
pub fn testpmd(socket: &Path, device: &str, options: &str) -> Result<Process, RackError> {
    let line = format!(
        "--lcores 0@0,1@0 --no-pci --no-huge --no-shconf --no-telemetry -m 256 \
         --vdev=net_virtio_user0,path={},server=1,queue_size=1024,{device} \
         -- --total-num-mbufs=8192 --no-mlockall --stats-period=1 {options}",
        socket.display()
    );
    start(socket, Command::new(find_program("dpdk-testpmd")?).args(line.split(' ')))
}

/// Starts the virtual machine of `ops/guest`, with jumbo frames and two queues. Linux enables one queue for each processor.
///
/// # Errors
/// If it cannot be started.
pub fn machine(socket: &Path, address: Ipv4Addr, processors: u8) -> Result<Process, RackError> {
    // Without KVM, QEMU 7.2 crashes unless the card has `vectors=0`.
    let line = format!(
        "-accel tcg -smp {processors} -m 256 -nodefaults -display none -serial stdio -no-reboot \
         -object memory-backend-memfd,id=memory,size=256M,share=on -machine q35,memory-backend=memory \
         -chardev socket,id=switch,path={},server=on -netdev vhost-user,id=net,chardev=switch,queues=2 \
         -device virtio-net-pci,netdev=net,mq=on,host_mtu=9000,vectors=0",
        socket.display()
    );
    let (mut command, guest) =
        (Command::new(find_program("qemu-system-x86_64")?), crate::cache().join("guest"));
    command
        .args(line.split(' '))
        .arg("-kernel")
        .arg(guest.join("vmlinuz"))
        .arg("-initrd")
        .arg(guest.join("initrd"));
    start(socket, command.args(["-append", &format!("console=ttyS0 quiet panic=-1 address={address}")]))
}

/// Starts a program that listens on `socket`. Its logs are beside the socket.
///
/// # Errors
/// If it cannot be started.
pub fn start(socket: &Path, command: &mut Command) -> Result<Process, RackError> {
    _ = std::fs::remove_file(socket);
    Process::start(
        &socket.file_stem().unwrap_or_default().to_string_lossy(),
        &socket.with_file_name(""),
        command,
    )
}
