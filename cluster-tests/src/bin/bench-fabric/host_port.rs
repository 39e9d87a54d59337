//! The cost of TCP from, to and through a node that is a switch, beside a Linux bridge with the same frames.

use std::io::{self, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, process, thread};

use cluster_tests::bench::cpu_time;
use cluster_tests::fleet::PATIENCE;
use cluster_tests::rack::{Driver, Host};
use cluster_tests::routed::{NETWORK, RoutedRacks, Switching};
use cluster_tests::wait;

use crate::ground::random_file;
use crate::reader;
use crate::report::{Report, Sample};

const FILE_MIB: u64 = 64;
/// The name of each switch in the report, its kind, and its `kernel_path`.
const SWITCHES: [(&str, Switching, &str); 3] = [
    ("Linux bridge, with both ends", Switching::Bridge, "auto"),
    ("packet path, with both ends", Switching::Dpdk(Driver::AfXdp), "auto"),
    ("packet path, workers only, with both ends", Switching::Dpdk(Driver::AfXdp), "never"),
];

/// Transfers `mib` in each direction and round.
pub(crate) fn measure(files: &Path, mib: u64, rounds: usize, report: &mut Report) -> io::Result<()> {
    random_file(&files.join("a"), FILE_MIB << 20)?;
    let paths = vec!["/files/a".to_owned(); mib.div_ceil(FILE_MIB) as usize];
    let sections = format!(
        "[content]\nlisten = \"0.0.0.0:9340\"\nclients = [\"{NETWORK}\"]\nmemory = \"256MiB\"\n\
         [[origin]]\nname = \"files\"\npath = {files:?}\n"
    );
    let run = |(program, switching, kernel_path)| {
        let mut racks = RoutedRacks::build(switching);
        racks.set_kernel_path(kernel_path);
        racks.start(1, &sections);
        let (switch, client, other) = (racks.switch(1), racks.host(1, 1), racks.host(1, 2));
        if switching == Switching::Bridge {
            // With offloads, a veth would carry frames of 64 KB without checksums. The hosts' ends have none already.
            switch.exec("ethtool", &["-K", &client.port, "tx", "off"]).map_err(io::Error::other)?;
        }
        let read = |paths: &[String]| client.run(|| reader::read((switch.address, 9340).into(), paths));
        wait::until("the file", PATIENCE, || read(&paths[..1]).ok()).map_err(io::Error::other)?;
        // A veth runs the receiver's TCP stack in the sender's system calls or in ksoftirqd, so only the sum is comparable.
        let processes = [vec![racks.process(1).id(), process::id()], softirq_threads()?].concat();
        let of_processes = || Ok(processes.iter().copied().filter_map(cpu_time::of).sum());
        for _ in 0..rounds {
            report.add_host_port("a switch sends", program, sample(of_processes, || read(&paths))?);
            report.add_host_port(
                "a switch sends, whole machine",
                program,
                sample(cpu_time::of_machine, || read(&paths))?,
            );
            report.add_host_port(
                "a switch receives",
                program,
                sample(of_processes, || stream(client, switch, mib))?,
            );
            report.add_host_port(
                "a switch forwards",
                program,
                sample(of_processes, || stream(other, client, mib))?,
            );
        }
        Ok(())
    };
    // The racks take the thread that builds them into their network.
    let both = || SWITCHES.into_iter().try_for_each(run);
    thread::scope(|scope| scope.spawn(both).join()).map_err(|_| io::Error::other("the racks have failed"))?
}

/// Measures the speed of a `transfer`, which returns its bytes, and the growth of `cpu_time`.
fn sample(
    cpu_time: impl Fn() -> io::Result<Duration>,
    transfer: impl FnOnce() -> io::Result<u64>,
) -> io::Result<Sample> {
    let before = cpu_time()?;
    let begun = Instant::now();
    let gb = transfer()? as f64 / 1e9;
    Ok(Sample {
        gb_per_s: gb / begun.elapsed().as_secs_f64(),
        cpu_s_per_gb: Some(cpu_time()?.saturating_sub(before).as_secs_f64() / gb),
    })
}

/// Sends `mib` over one TCP connection, and returns the bytes that have arrived.
fn stream(from: &Host, to: &Host, mib: u64) -> io::Result<u64> {
    let listener = to.run(|| TcpListener::bind((to.address, 0)))?;
    let mut sender = from.run(|| TcpStream::connect_timeout(&listener.local_addr()?, PATIENCE))?;
    let (receiver, _) = listener.accept()?;
    sender.set_write_timeout(Some(PATIENCE))?;
    receiver.set_read_timeout(Some(PATIENCE))?;
    let block = vec![b'x'; 1 << 20];
    let sending = thread::spawn(move || (0..mib).try_for_each(|_| sender.write_all(&block)));
    let bytes = io::copy(&mut BufReader::with_capacity(128 << 10, receiver), &mut io::sink())?;
    sending.join().map_err(|_| io::Error::other("the sender panicked"))??;
    Ok(bytes)
}

/// Returns the process ids of the kernel's ksoftirqd threads. A container sees none.
fn softirq_threads() -> io::Result<Vec<u32>> {
    let ids = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let is_softirq =
        |id: &u32| fs::read(format!("/proc/{id}/comm")).is_ok_and(|name| name.starts_with(b"ksoftirqd/"));
    Ok(ids.filter(is_softirq).collect())
}
