//! A TCP relay that only copies. It shows what any proxy costs that shares its cores with the client and the DataNode.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

const BUFFER_BYTES: usize = 256 << 10;

/// Relays the connections to `address` to `server`, until this program ends.
pub(crate) fn start(address: SocketAddr, server: SocketAddr) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(&client, &TcpStream::connect(server)?));
        }
    });
    Ok(())
}

fn relay(client: &TcpStream, server: &TcpStream) -> io::Result<()> {
    thread::scope(|scope| {
        scope.spawn(|| copy(client, server));
        copy(server, client)
    })
}

/// Unlike `io::copy`, this never uses `splice`. A cache has to see the bytes too.
fn copy(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        to.write_all(&buffer[..len])?;
    }
    to.shutdown(Shutdown::Write)
}
