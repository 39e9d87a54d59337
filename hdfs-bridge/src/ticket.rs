//! A client's right to read a block, as its node passes it to the node that owns a slice of the block.

use prost::Message;

use crate::locations::Replica;
use crate::login::{Account, Encryption, Protection};
use crate::proto::ClientHeader;

/// The protections by their number, which is part of the protocol between nodes.
const PROTECTIONS: [Protection; 4] = [
    Protection::Authentication,
    Protection::Integrity,
    Protection::Privacy(Encryption::TripleDes),
    Protection::Privacy(Encryption::Rc4),
];

/// All that a node needs to read a block as the client would.
#[derive(Clone, Debug, PartialEq)]
pub struct Ticket {
    /// The block, the client's token and its name.
    pub header: ClientHeader,
    /// The DataNodes with the block.
    pub replicas: Vec<Replica>,
    /// The client's login, if it has one.
    pub login: Option<(Account, Protection)>,
}

#[derive(Clone, PartialEq, Message)]
struct WireTicket {
    #[prost(message, required, tag = "1")]
    header: ClientHeader,
    #[prost(message, repeated, tag = "2")]
    replicas: Vec<WireReplica>,
    #[prost(message, optional, tag = "3")]
    login: Option<WireLogin>,
}

#[derive(Clone, PartialEq, Message)]
struct WireReplica {
    #[prost(string, tag = "1")]
    address: String,
    #[prost(string, tag = "2")]
    uuid: String,
    #[prost(string, tag = "3")]
    rack: String,
}

#[derive(Clone, PartialEq, Message)]
struct WireLogin {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    password: String,
    #[prost(uint32, tag = "3")]
    protection: u32,
}

impl Ticket {
    /// Returns the bytes for the owner.
    pub fn encode(self) -> Vec<u8> {
        let replica =
            |Replica { address, uuid, rack }| WireReplica { address: address.to_string(), uuid, rack };
        let login = self.login.map(|(Account { name, password }, protection)| {
            let protection = PROTECTIONS.iter().take_while(|other| **other != protection).count() as u32;
            WireLogin { name, password, protection }
        });
        WireTicket { header: self.header, replicas: self.replicas.into_iter().map(replica).collect(), login }
            .encode_to_vec()
    }

    /// Reads the ticket of another node. `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let WireTicket { header, replicas, login } = WireTicket::decode(bytes).ok()?;
        let replica = |WireReplica { address, uuid, rack }| {
            Some(Replica { address: address.parse().ok()?, uuid, rack })
        };
        let login = match login {
            Some(WireLogin { name, password, protection }) => {
                Some((Account { name, password }, *PROTECTIONS.get(protection as usize)?))
            }
            None => None,
        };
        Some(Self { header, replicas: replicas.into_iter().map(replica).collect::<Option<_>>()?, login })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_read_back_also_after_damage() {
        for protection in PROTECTIONS.map(Some).into_iter().chain([None]) {
            let ticket = Ticket {
                header: ClientHeader { client: "job".into(), ..ClientHeader::default() },
                replicas: vec![Replica {
                    address: "[::1]:9866".parse().unwrap(),
                    uuid: "u".into(),
                    rack: "/r".into(),
                }],
                login: protection
                    .map(|protection| (Account { name: "a".into(), password: "b".into() }, protection)),
            };
            let bytes = ticket.clone().encode();
            assert_eq!(Ticket::decode(&bytes), Some(ticket));
            for bit in 0..8 * bytes.len() {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                let read = Ticket::decode(&damaged);
                assert_eq!(read.clone().and_then(|read| Ticket::decode(&read.encode())), read);
            }
        }
    }
}
