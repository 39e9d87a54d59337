//! twemproxy, Debian's `nutcracker`, in front of the servers of a rack.

use std::error::Error;
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

use cluster_tests::bench::twemproxy;
use cluster_tests::rack::{Host, MEMCACHED_PORT, NODE_ADDRESS, Process, Rack};

/// The name of twemproxy's own host.
pub(crate) const HOST: &str = "proxy";
/// The address of twemproxy on the bridge's host. A node has the same one.
pub(crate) const BESIDE_BRIDGE: SocketAddrV4 = SocketAddrV4::new(NODE_ADDRESS, MEMCACHED_PORT);
const PORT: u16 = 22121;
const DEADLINE: Duration = Duration::from_secs(5);

/// Returns the address of twemproxy on its own host.
pub(crate) fn address(rack: &Rack) -> SocketAddrV4 {
    SocketAddrV4::new(rack.host(HOST).address, PORT)
}

/// Starts twemproxy on its own host.
pub(crate) fn start(rack: &Rack) -> Result<Process, Box<dyn Error>> {
    start_on(rack, rack.host(HOST), address(rack))
}

/// Starts twemproxy on the host of a rack's bridge, and gives the bridge its address.
pub(crate) fn start_beside_bridge(rack: &Rack) -> Result<Process, Box<dyn Error>> {
    let host = rack.switch_host();
    host.exec("ip", &["address", "add", &format!("{NODE_ADDRESS}/24"), "dev", "br0"])?;
    start_on(rack, host, BESIDE_BRIDGE)
}

/// Starts twemproxy on `host`, in front of all servers of the rack, with the pool's own hash and distribution.
fn start_on(rack: &Rack, host: &Host, listen: SocketAddrV4) -> Result<Process, Box<dyn Error>> {
    let servers = rack.servers().iter().map(|server| SocketAddrV4::new(server.host.address, MEMCACHED_PORT));
    let config = twemproxy::config(listen, servers);
    let file = rack.directory().join("nutcracker.yml");
    std::fs::write(&file, config)?;
    let file = file.display().to_string();
    let mut process = host.start("nutcracker", &["-c", &file, "-v", "4"])?;
    process.wait_ready("a connection", DEADLINE, |_| {
        host.run(|| TcpStream::connect_timeout(&listen.into(), Duration::from_millis(100)).is_ok())
    })?;
    Ok(process)
}
