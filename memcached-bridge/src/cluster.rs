//! The list of servers that a managed service gives out at its configuration endpoint.
//!
//! AWS ElastiCache and Google Memorystore answer `config get cluster`. ElastiCache before memcached 1.4.14 answers the `get` of a
//! key of its own instead. The data are the same:
//!
//! ```text
//! CONFIG cluster 0 67␍␊
//! 12␊
//! mc1.example|10.0.0.11|11211 mc2.example|10.0.0.12|11211␊
//! ␍␊
//! END␍␊
//! ```

use std::str::from_utf8;

/// Asks for the list.
pub const REQUEST: &[u8] = b"config get cluster\r\n";
/// Asks an endpoint for the list that does not know [`REQUEST`].
pub const OLD_REQUEST: &[u8] = b"get AmazonElastiCache:cluster\r\n";
/// The longest reply in bytes. Some hundred servers take a tenth of it.
pub const MAX_REPLY: usize = 256 * 1024;

const END: &[u8] = b"END\r\n";

/// A server in the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its name in DNS.
    pub host: String,
    /// Its IP address, if the endpoint tells it.
    pub ip: Option<String>,
    /// Its port.
    pub port: u16,
}

/// Why a reply has no list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum ClusterError {
    #[error("it does not know the command, so it is not a configuration endpoint")]
    UnknownCommand,
    #[error("it has no list of servers, so it is not a configuration endpoint")]
    NoList,
    #[error("it answers `{0}`")]
    Refused(String),
    #[error("its list cannot be read at `{0}`")]
    Malformed(String),
    #[error("its reply is longer than {MAX_REPLY} bytes")]
    TooLong,
}

/// Reads the reply to [`REQUEST`] or [`OLD_REQUEST`]. `None` if more of it has to come.
///
/// # Errors
/// [`ClusterError`] if it is another reply.
pub fn parse(reply: &[u8]) -> Result<Option<Vec<Node>>, ClusterError> {
    let shown = |bytes: &[u8]| bytes.escape_ascii().to_string().chars().take(80).collect::<String>();
    let Some(end) = reply.iter().position(|&byte| byte == b'\n') else {
        return if reply.len() > MAX_REPLY { Err(ClusterError::TooLong) } else { Ok(None) };
    };
    let line = reply[..end].trim_ascii_end();
    match line {
        b"ERROR" => return Err(ClusterError::UnknownCommand),
        b"END" => return Err(ClusterError::NoList),
        _ if line.starts_with(b"CONFIG ") || line.starts_with(b"VALUE ") => {}
        _ => return Err(ClusterError::Refused(shown(line))),
    }
    let data = &reply[end + 1..];
    // The length in the first line is wrong in some services, but no line of the list is `END`.
    let Some(data) = data.strip_suffix(END).filter(|data| data.last().is_none_or(|&byte| byte == b'\n'))
    else {
        return if reply.len() > MAX_REPLY { Err(ClusterError::TooLong) } else { Ok(None) };
    };
    let mut lines = data.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty());
    let version = lines.next().unwrap_or_default();
    if version.is_empty() || !version.iter().all(u8::is_ascii_digit) {
        return Err(ClusterError::Malformed(shown(version)));
    }
    let entries = lines.flat_map(|line| line.split(|&byte| byte == b' ')).filter(|entry| !entry.is_empty());
    let nodes = entries.map(|entry| node(entry).ok_or_else(|| ClusterError::Malformed(shown(entry))));
    nodes.collect::<Result<Vec<_>, _>>().map(Some)
}

/// Reads `host|ip|port`. One of the first two may be empty.
fn node(entry: &[u8]) -> Option<Node> {
    let mut fields = from_utf8(entry).ok().filter(|entry| entry.is_ascii())?.split('|');
    let (host, ip, port) = (fields.next()?, fields.next()?, fields.next()?);
    let port = port.parse().ok().filter(|port| *port > 0 && fields.next().is_none())?;
    let host = if host.is_empty() { ip } else { host };
    let ip = Some(ip).filter(|ip| !ip.is_empty()).map(str::to_owned);
    (!host.is_empty()).then(|| Node { host: host.to_owned(), ip, port })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn list(nodes: &[Node]) -> String {
        let entry = |node: &Node| format!("{}|{}|{}", node.host, node.ip.as_deref().unwrap_or(""), node.port);
        nodes.iter().map(entry).collect::<Vec<_>>().join(" ")
    }

    fn example() -> Vec<Node> {
        let node =
            |host: &str, ip: Option<&str>| Node { host: host.into(), ip: ip.map(Into::into), port: 11211 };
        vec![node("mc1.example", Some("10.0.0.11")), node("mc2.example", None)]
    }

    #[test]
    fn services_write_the_same_list_in_different_ways() {
        let list = list(&example());
        for reply in [
            format!("CONFIG cluster 0 60\r\n12\n{list}\n\r\nEND\r\n"),
            format!("CONFIG cluster 0 64\r\n12\r\n{list}\r\n\r\nEND\r\n"),
            format!("VALUE AmazonElastiCache:cluster 0 60\r\n12\n{list}\n\r\nEND\r\n"),
        ] {
            assert_eq!(parse(reply.as_bytes()), Ok(Some(example())), "{reply}");
        }
    }

    #[test]
    fn another_reply_is_told_apart() {
        for (reply, error) in [
            ("ERROR\r\n", ClusterError::UnknownCommand),
            ("END\r\n", ClusterError::NoList),
            ("SERVER_ERROR busy\r\n", ClusterError::Refused("SERVER_ERROR busy".into())),
            ("CONFIG cluster 0 4\r\nx\na\n\r\nEND\r\n", ClusterError::Malformed("x".into())),
            ("CONFIG cluster 0 4\r\n1\na|b|0\n\r\nEND\r\n", ClusterError::Malformed("a|b|0".into())),
            ("CONFIG cluster 0 4\r\n1\n|| 11211\n\r\nEND\r\n", ClusterError::Malformed("||".into())),
        ] {
            assert_eq!(parse(reply.as_bytes()), Err(error), "{reply}");
        }
        assert_eq!(parse(&[b'x'; MAX_REPLY + 1]), Err(ClusterError::TooLong));
    }

    proptest! {
        #[test]
        fn a_reply_is_read_when_all_of_it_is_there(
            nodes in proptest::collection::vec(("[a-z][a-z0-9.-]{0,40}", proptest::option::of("[0-9a-f:.]{1,20}"), 1u16..), 0..20),
            version in any::<u32>(),
        ) {
            let nodes: Vec<Node> = nodes.into_iter().map(|(host, ip, port)| Node { host, ip, port }).collect();
            let data = format!("{version}\n{}\n", list(&nodes));
            let reply = format!("CONFIG cluster 0 {}\r\n{data}\r\nEND\r\n", data.len());
            for len in 0..reply.len() {
                prop_assert_eq!(parse(&reply.as_bytes()[..len]), Ok(None));
            }
            prop_assert_eq!(parse(reply.as_bytes()), Ok(Some(nodes)));
        }

        #[test]
        fn no_bytes_make_it_panic(reply in proptest::collection::vec(any::<u8>(), 0..200), begins in any::<bool>()) {
            let reply = if begins { [&b"CONFIG cluster 0 9\r\n"[..], &reply, END].concat() } else { reply };
            _ = parse(&reply);
        }
    }
}
