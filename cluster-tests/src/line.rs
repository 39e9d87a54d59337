//! A long line: a TCP relay that delays requests, and limits the rate of all replies together. Not every kernel has netem.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The time that a byte takes at 1 Gbit/s.
const BYTE_TIME: Duration = Duration::from_nanos(8);
/// Unused time that the line makes up for, because its threads wake up late.
const BURST: Duration = Duration::from_millis(20);

/// Returns an address that leads to `server` over the line. The relay ends with this program.
///
/// # Errors
/// If it cannot listen.
pub fn to(server: SocketAddr, round_trip: Duration) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((server.ip(), 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        let busy_until = Arc::new(Mutex::new(Instant::now()));
        for client in listener.incoming().flatten() {
            let busy_until = Arc::clone(&busy_until);
            thread::spawn(move || relay(&client, &TcpStream::connect(server)?, round_trip, &busy_until));
        }
    });
    Ok(address)
}

fn relay(
    mut client: &TcpStream,
    mut server: &TcpStream,
    round_trip: Duration,
    busy_until: &Mutex<Instant>,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    // TCP's handshake.
    thread::sleep(round_trip);
    let (sender, under_way) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            _ = pace(server, client, busy_until);
            client.shutdown(Shutdown::Both)
        });
        scope.spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(len @ 1..) = client.read(&mut buffer) {
                _ = sender.send((Instant::now(), buffer[..len].to_vec()));
            }
        });
        for (sent, bytes) in under_way {
            thread::sleep(round_trip.saturating_sub(sent.elapsed()));
            server.write_all(&bytes)?;
        }
        server.shutdown(Shutdown::Write)
    })
}

/// Copies replies at the line's rate.
fn pace(mut server: &TcpStream, mut client: &TcpStream, busy_until: &Mutex<Instant>) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    while let len @ 1.. = server.read(&mut buffer)? {
        let arrival = {
            let mut busy_until = busy_until.lock();
            *busy_until = (*busy_until).max(Instant::now() - BURST) + BYTE_TIME * len as u32;
            *busy_until
        };
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        client.write_all(&buffer[..len])?;
    }
    Ok(())
}
