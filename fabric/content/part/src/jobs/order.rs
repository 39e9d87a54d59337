//! The kinds of orders, and their message between nodes.

use prost::{DecodeError, Message};

/// The work that one node is given. Paths are `/ORIGIN/PATH`, encoded as in a URL.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Order {
    /// Brings a file to the node.
    Prefetch(FileRequest),
    /// Brings a file to the node, and keeps it on the disk for `seconds`, which is never 0.
    Pin { file: FileRequest, seconds: u64 },
    /// Removes all files at or below `path`. `id` is that of the purge in the fleet's log.
    Purge { id: u64, path: String },
}

/// The request with which a node fetches a file.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct FileRequest {
    pub(super) path: String,
    /// Headers for the origin, one on each line.
    pub(super) headers: String,
}

/// An [`Order`] as nodes of all releases send it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct OrderMessage {
    #[prost(string, tag = "1")]
    path: String,
    #[prost(string, tag = "2")]
    headers: String,
    #[prost(bool, tag = "3")]
    is_purge: bool,
    // Do not reuse tag 4.
    /// It is 0 unless the order is a pin.
    #[prost(uint64, tag = "5")]
    pin_s: u64,
    #[prost(fixed64, tag = "6")]
    purge_id: u64,
}

impl Order {
    /// Returns a pin, or a prefetch if `pin_s` is 0.
    pub(super) fn fetch(file: FileRequest, pin_s: u64) -> Self {
        if pin_s == 0 { Self::Prefetch(file) } else { Self::Pin { file, seconds: pin_s } }
    }

    /// Reads the message of another node.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let OrderMessage { path, headers, is_purge, pin_s, purge_id } = OrderMessage::decode(bytes)?;
        if is_purge {
            return Ok(Self::Purge { id: purge_id, path });
        }
        Ok(Self::fetch(FileRequest { path, headers }, pin_s))
    }

    /// Returns the message for another node.
    pub(super) fn message(&self) -> OrderMessage {
        let message = OrderMessage { path: self.path().to_owned(), ..OrderMessage::default() };
        match self {
            Self::Prefetch(file) => OrderMessage { headers: file.headers.clone(), ..message },
            Self::Pin { file, seconds } => {
                OrderMessage { headers: file.headers.clone(), pin_s: *seconds, ..message }
            }
            Self::Purge { id, .. } => OrderMessage { is_purge: true, purge_id: *id, ..message },
        }
    }

    pub(super) fn path(&self) -> &str {
        match self {
            Self::Prefetch(file) | Self::Pin { file, .. } => &file.path,
            Self::Purge { path, .. } => path,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_order_has_the_bytes_of_earlier_releases() {
        let file = FileRequest { path: "/a".to_owned(), headers: "b:c".to_owned() };
        let purge = |id| Order::Purge { id, path: "/a".to_owned() };
        for (order, bytes) in [
            (Order::Prefetch(file.clone()), &b"\x0a\x02/a\x12\x03b:c"[..]),
            (Order::Pin { file, seconds: 60 }, b"\x0a\x02/a\x12\x03b:c\x28\x3c"),
            (purge(0), b"\x0a\x02/a\x18\x01"),
            (purge(7), b"\x0a\x02/a\x18\x01\x31\x07\0\0\0\0\0\0\0"),
        ] {
            assert_eq!(order.message().encode_to_vec(), bytes);
            assert_eq!(Order::decode(bytes), Ok(order));
        }
    }
}
