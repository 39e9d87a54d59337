//! A small NDN client that shows each packet.

use std::net::UdpSocket;
use std::time::Duration;

use cluster_tests::rack::{Host, NODE_ADDRESS};
use naming::component::ComponentType;
use naming::tlv::{NAME, read_element, read_integer, write_number};
use naming::{Name, NameRef};

const INTEREST: u64 = 0x05;
const DATA: u64 = 0x06;
const CAN_BE_PREFIX: [u8; 2] = [0x21, 0];
const META_INFO: u64 = 0x14;
const CONTENT: u64 = 0x15;
const FRESHNESS_PERIOD: u64 = 0x19;
const FINAL_BLOCK_ID: u64 = 0x1a;

/// A UDP face to the rack's switch.
pub(super) struct Face(UdpSocket);

#[derive(Debug, PartialEq)]
pub(super) struct Data {
    pub(super) name: String,
    pub(super) content: Vec<u8>,
    pub(super) freshness_ms: u64,
    last_segment: Option<u64>,
}

impl Face {
    pub(super) fn open(client: &Host) -> Self {
        let socket = client.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        socket.connect((NODE_ADDRESS, 6363)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
        Self(socket)
    }

    /// Asks for exactly this name. `None`: a Nack.
    pub(super) fn ask(&self, name: &str) -> Option<Data> {
        self.exchange(name, &[])
    }

    /// The same with CanBePrefix.
    pub(super) fn ask_below(&self, name: &str) -> Option<Data> {
        self.exchange(name, &CAN_BE_PREFIX)
    }

    /// Returns the name of a file's newest version, by its metadata.
    pub(super) fn version(&self, file: &str) -> Option<String> {
        let metadata = self.ask_below(&format!("{file}/32=metadata"))?;
        Some(NameRef::from_bytes(field(&metadata.content, NAME)?).unwrap().to_string())
    }

    /// Reads all segments of a version.
    pub(super) fn read(&self, version: &str) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        for segment in 0.. {
            let data = self.ask(&format!("{version}/seg={segment}"))?;
            content.extend(data.content);
            if data.last_segment.unwrap() == segment {
                break;
            }
        }
        Some(content)
    }

    fn exchange(&self, name: &str, flags: &[u8]) -> Option<Data> {
        let (mut fields, mut interest) = (Vec::new(), Vec::new());
        name.parse::<Name>().unwrap().as_name().write_tlv(&mut fields);
        fields.extend(flags);
        write_number(&mut interest, INTEREST);
        write_number(&mut interest, fields.len() as u64);
        self.0.send(&[interest, fields].concat()).unwrap();
        let mut reply = [0; 1500];
        let len = self.0.recv(&mut reply).unwrap_or_else(|error| panic!("no reply for {name}: {error}"));
        let data = field(&reply[..len], DATA)?;
        let meta = field(data, META_INFO).unwrap();
        let segment = |id| NameRef::from_bytes(id).ok()?.components().next()?.number(ComponentType::SEGMENT);
        Some(Data {
            name: NameRef::from_bytes(field(data, NAME).unwrap()).unwrap().to_string(),
            content: field(data, CONTENT).unwrap().to_vec(),
            freshness_ms: field(meta, FRESHNESS_PERIOD).and_then(read_integer).unwrap(),
            last_segment: field(meta, FINAL_BLOCK_ID).and_then(segment),
        })
    }
}

/// Returns the value of the first element with a type.
fn field(mut elements: &[u8], wanted: u64) -> Option<&[u8]> {
    loop {
        let ((kind, value), rest) = read_element(elements, 0).ok()?;
        if kind == wanted {
            return Some(value);
        }
        elements = rest;
    }
}
