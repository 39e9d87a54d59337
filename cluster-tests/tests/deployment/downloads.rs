//! Downloads that last for a whole upgrade.

use std::io::{Read, Write as _};
use std::thread;
use std::time::Duration;

use crate::lab::Lab;

/// The number of lines in the file. Each has its own number, in eight digits.
const LINES: usize = 15_000_000;
/// More bytes than the buffers of both sockets hold. A download with less to go would outlast a restart too.
const UNSENT_BYTES: usize = 32 << 20;

/// Downloads a file of the first host slowly from each address while `work` runs. Then reads the rest, and checks every byte.
pub(crate) fn outlast(lab: &Lab, addresses: &[&str], work: impl FnOnce() + Send) {
    lab.on(1, &format!("cd /usr/share/doc; test -e lines || seq -w {LINES} >lines"));
    let mut expected = Vec::new();
    (1..=LINES).for_each(|line| writeln!(expected, "{line:08}").unwrap());
    let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
    let open = |address| agent.get(format!("http://{address}:9340/doc/lines")).call().unwrap();
    let mut bodies: Vec<_> =
        addresses.iter().map(|address| open(address).into_body().into_reader()).collect();
    let mut read = |piece: &[u8]| {
        for (address, body) in addresses.iter().zip(&mut bodies) {
            let mut bytes = vec![0; piece.len()];
            body.read_exact(&mut bytes).unwrap_or_else(|error| panic!("{address} cut a download: {error}"));
            assert!(bytes == piece, "{address} sent wrong bytes");
        }
    };
    let (early, late) = expected.split_at(expected.len() - UNSENT_BYTES);
    let mut pieces = early.chunks(16 << 10);
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            read(pieces.next().expect("the upgrade takes longer than the downloads"));
            thread::sleep(Duration::from_millis(100));
        }
    });
    pieces.chain([late]).for_each(read);
}
