//! The step with NDN: a file that clients request by its name.

use std::net::SocketAddrV4;
use std::time::Instant;

use naming::Name;
use naming::tlv::{self, write_number};
use node_part::terminal::{say, say_lines};
use reqwest::Client;
use tokio::time::timeout;

use super::counters::Counters;
use super::racks::{Rack, Racks};
use super::{Failure, expect_answerer};
use crate::demo::origin::Origin;
use crate::demo::{ORIGIN, TIMEOUT};

/// The file fits one packet, so each read is one Interest.
pub(super) const NAME: &str = "config.bin";
pub(super) const BYTES: usize = 1000;

const NDN_PORT: u16 = 6363;
/// The types of an Interest and of its nonce.
const INTEREST: u64 = 0x05;
const NONCE: u64 = 0x0a;
const MAX_DATAGRAM_BYTES: usize = 1472;

pub(super) async fn show(racks: &Racks, origin: &Origin, http: &Client) -> Result<(), Failure> {
    let [first, second] = &racks.racks;
    say_lines(format!(
        "\n3. The clients request a file by its name, /files/{ORIGIN}/{NAME}, with one NDN Interest each.\n\n"
    ));
    say(format_args!("  client   the file came from        the origin has sent"));
    let print_row = |rack: &Rack, source: &str| {
        say(format_args!("  {}  {source:<24}  {} bytes", rack.client.name, origin.bytes_sent(NAME)));
    };
    for (rack, peer, expected) in [(first, second, "the origin".to_owned()), (second, first, copy_at(first))]
    {
        let source = read(rack, peer, origin, http).await?;
        print_row(rack, &source);
        expect_answerer(&source, &expected)?;
    }
    // A worker keeps a packet for a second. After a longer pause, it takes the file from the node's cache once more.
    let deadline = Instant::now() + TIMEOUT;
    let mut source = copy_at(second);
    while source == copy_at(second) && Instant::now() < deadline {
        source = read(second, first, origin, http).await?;
    }
    print_row(second, &source);
    Ok(expect_answerer(&source, &forwarding_plane(second))?)
}

/// Reads the file from the node of `rack`, and returns where it came from.
async fn read(rack: &Rack, peer: &Rack, origin: &Origin, http: &Client) -> Result<String, Failure> {
    let node = &rack.node.name;
    let socket = rack.client.connect(SocketAddrV4::new(rack.node_address(), NDN_PORT)).await?;
    let mut counters = Counters::start(http, rack).await?;
    socket.send(&interest(&format!("/files/{ORIGIN}/{NAME}").parse()?)).await?;
    let mut reply = [0; MAX_DATAGRAM_BYTES];
    let received = timeout(TIMEOUT, socket.recv(&mut reply)).await;
    let len = received.map_err(|_| format!("{node} does not answer the Interest"))??;
    let content = origin.content(NAME);
    if !reply[..len].windows(BYTES).any(|bytes| content == bytes) {
        return Err(format!("the reply of {node} does not have the file").into());
    }
    counters.wait("the Interest", |counters| counters.growth("interests_answered") > 0).await?;
    if counters.growth("interests_asked_host") == 0 {
        return Ok(forwarding_plane(rack));
    }
    let came_from =
        |source: &str| counters.labelled_growth("content_served_bytes", &format!("from=\"{source}\"")) > 0;
    if came_from("origin") {
        Ok("the origin".to_owned())
    } else if came_from("nodes") {
        Ok(copy_at(peer))
    } else {
        Ok(copy_at(rack))
    }
}

fn copy_at(rack: &Rack) -> String {
    format!("the copy at {}", rack.node.name)
}

fn forwarding_plane(rack: &Rack) -> String {
    format!("{}'s forwarding plane", rack.node.name)
}

fn interest(name: &Name) -> Vec<u8> {
    let nonce = fastrand::u32(..).to_be_bytes();
    element(INTEREST, &[element(tlv::NAME, name.as_bytes()), element(NONCE, &nonce)].concat())
}

fn element(kind: u64, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_number(&mut bytes, kind);
    write_number(&mut bytes, value.len() as u64);
    bytes.extend(value);
    bytes
}
