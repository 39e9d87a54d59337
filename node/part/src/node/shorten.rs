//! Shortens a `name` or `rack` that contains a long host name. A host name has up to 253 bytes, but nodes exchange at most 64.

use naming::Digest;
use naming::node::MAX_RACK_LEN;

/// Maximum length of a host name (RFC 1035, section 2.3.4).
pub(super) const MAX_HOST_BYTES: usize = 253;
/// Number of hexadecimal digits in the hash that keeps shortened names apart.
const HASH_DIGITS: usize = 8;

/// Replaces the end of a text that is too long with a hash. Returns `None` if the text fits, or if its end is not part of a host name.
/// So the upper levels of a rack never change.
pub(super) fn shorten(text: &str) -> Option<String> {
    let (start, end) = text.split_at_checked(MAX_RACK_LEN - HASH_DIGITS - 1)?;
    let is_host = end.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte));
    if text.len() <= MAX_RACK_LEN || !is_host {
        return None;
    }
    let hash = u32::from_be_bytes(*Digest::of(text.as_bytes()).as_bytes().first_chunk()?);
    Some(format!("{start}-{hash:0HASH_DIGITS$x}"))
}

#[cfg(test)]
mod tests {
    use crate::config::Document;
    use crate::node::Node;

    fn read(zone: &str, host: &str) -> Option<Node> {
        let text = format!("[node]\nname = '{host}'\nrack = '{zone}/{host}'");
        let document = Document::parse("f", &text);
        let node = Node::read(&document);
        (document.errors() == 0).then_some(node)
    }

    #[test]
    fn shortened_hosts_stay_distinct_and_in_their_zone() {
        let zone = "northamerica-northeast1/northamerica-northeast1-a";
        for length in 0..253 {
            let host = "h".repeat(length);
            let [one, other] = [1, 2].map(|last| read(zone, &format!("{host}{last}")).unwrap());
            assert!(one.name != other.name && one.rack != other.rack && one.name.len() <= 64);
            assert_eq!(one.rack.as_str().rsplit_once('/').unwrap().0, zone);
            assert_eq!(one.name == format!("{host}1"), length < 64);
        }
        assert!(read(&"z".repeat(60), "a-host").is_none());
    }
}
