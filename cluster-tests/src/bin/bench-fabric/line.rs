//! A long line: a TCP relay that delays requests. Not every kernel has netem.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const ROUND_TRIP: Duration = Duration::from_millis(20);

/// Returns an address that leads to `server` over the line. The relay ends with this program.
pub(crate) fn to(server: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((server.ip(), 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(&client, &TcpStream::connect(server)?));
        }
    });
    Ok(address)
}

fn relay(mut client: &TcpStream, mut server: &TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    // TCP's handshake.
    thread::sleep(ROUND_TRIP);
    let (sender, under_way) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            _ = io::copy(&mut server, &mut client);
            client.shutdown(Shutdown::Both)
        });
        scope.spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(len @ 1..) = client.read(&mut buffer) {
                _ = sender.send((Instant::now(), buffer[..len].to_vec()));
            }
        });
        for (sent, bytes) in under_way {
            thread::sleep(ROUND_TRIP.saturating_sub(sent.elapsed()));
            server.write_all(&bytes)?;
        }
        server.shutdown(Shutdown::Write)
    })
}
