//! A plain TCP transfer through the rack, and its CPU time.
//!
//! Both ends only make system calls with large blocks, so an unoptimized build measures the same.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};
use std::{process, thread};

use cluster_tests::bench::cpu_time;
use cluster_tests::rack::Rack;
use cluster_tests::wait::DEADLINE;

use super::RECEIVER;

/// Bytes of each write, and maximum bytes of each read.
const BLOCK_BYTES: usize = 256 << 10;
/// Duration of the transfer whose CPU time is measured.
const TRANSFER_TIME: Duration = Duration::from_millis(1500);

/// Transfers as fast as possible, and returns the CPU seconds for each GB.
///
/// A veth runs the receiver's network stack in the sender's system calls or in ksoftirqd. So only the sum of both ends, the node and
/// ksoftirqd is comparable between the arms.
pub(super) fn cpu_s_per_gb(rack: &Rack) -> io::Result<f64> {
    let mut processes = cpu_time::kernel_threads("ksoftirqd/")?;
    processes.push(process::id());
    processes.extend(rack.switch_process_id());

    let before = cpu_time::of_all(&processes)?;
    let end = Instant::now() + TRANSFER_TIME;
    let bytes = transfer(rack, None, || Instant::now() >= end)?;
    let spent = cpu_time::of_all(&processes)?.saturating_sub(before);
    Ok(spent.as_secs_f64() / (bytes as f64 / 1e9))
}

/// Sends from the client to the receiver until `is_done` returns `true`. Returns the bytes that have arrived.
pub(super) fn transfer(
    rack: &Rack,
    max_bytes_per_s: Option<f64>,
    is_done: impl Fn() -> bool,
) -> io::Result<u64> {
    let receiver = rack.host(RECEIVER);
    let listener = receiver.run(|| TcpListener::bind((receiver.address, 0)))?;
    let address = listener.local_addr()?;
    let source = rack.client(0).run(|| TcpStream::connect_timeout(&address, DEADLINE))?;
    let (sink, _) = listener.accept()?;
    let receiving = thread::spawn(move || receive(sink));
    send(source, max_bytes_per_s, is_done)?;
    receiving.join().expect("the receiver does not panic")
}

fn send(mut source: TcpStream, max_bytes_per_s: Option<f64>, is_done: impl Fn() -> bool) -> io::Result<()> {
    source.set_write_timeout(Some(DEADLINE))?;
    let block = vec![b'x'; BLOCK_BYTES];
    let mut next_write = Instant::now();
    while !is_done() {
        source.write_all(&block)?;
        if let Some(bytes_per_s) = max_bytes_per_s {
            next_write += Duration::from_secs_f64(BLOCK_BYTES as f64 / bytes_per_s);
            thread::sleep(next_write.saturating_duration_since(Instant::now()));
        }
    }
    Ok(())
}

/// Reads until the sender closes the connection, and returns the number of bytes.
fn receive(mut sink: TcpStream) -> io::Result<u64> {
    sink.set_read_timeout(Some(DEADLINE))?;
    let mut block = vec![0; BLOCK_BYTES];
    let mut bytes = 0;
    loop {
        match sink.read(&mut block)? {
            0 => return Ok(bytes),
            len => bytes += len as u64,
        }
    }
}
