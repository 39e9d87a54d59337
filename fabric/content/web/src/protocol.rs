//! Protocol detection for intercepted connections. The node relays those that are not plain HTTP to their server.

/// Returns whether the first bytes of a connection begin HTTP/1 that stays HTTP/1. A server may ignore the wish for `h2c`.
///
/// The bytes may end anywhere. Those behind the header of the first request do not count.
pub fn is_plain_http(first: &[u8]) -> bool {
    let method = first.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    let mut lines = first.split_inclusive(|byte| *byte == b'\n');
    let has_version = lines.next().is_some_and(|line| {
        !line.ends_with(b"\n") || matches!(line.trim_ascii().last_chunk(), Some(b" HTTP/1.0" | b" HTTP/1.1"))
    });
    let mut headers = lines.map(<[u8]>::trim_ascii).take_while(|line| !line.is_empty());
    let upgrades = |line: &[u8]| {
        let (name, value) = line.split_at_checked("upgrade:".len()).unwrap_or_default();
        name.eq_ignore_ascii_case(b"upgrade:") && value.trim_ascii() != b"h2c"
    };
    method > 0 && first[method..].starts_with(b" /") && has_version && !headers.any(upgrades)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_plain_http_is_understood() {
        for (first, expected) in [
            (&b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"[..], true),
            (b"PUT /a HTTP/1.1\r\n\r\nUpgrade: body", true),
            (b"GET / HTTP/1.1\r\nUpgrade: h2c\r\n\r\n", true),
            (b"GET / HTTP/1.1\r\nupGrade: websocket\r\n\r\n", false),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", false),
            (b"CONNECT a:443 HTTP/1.1\r\n\r\n", false),
            (b"GET http://a/ HTTP/1.1\r\n\r\n", false),
            (b"SOURCE /radio ICE/1.0\r\n\r\n", false),
            (b"GET /a\r\n", false),
            (b"\x16\x03\x01\x02\x00\x01", false),
            (b" /", false),
        ] {
            assert_eq!(is_plain_http(first), expected, "{}", first.escape_ascii());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn only_the_version_and_an_upgrade_in_the_header_decide(
            start in "[A-Z]{1,8} /",
            path in "[!-~]{0,20}",
            version in prop::sample::select(&["HTTP/1.0", "HTTP/1.1", "HTTP/2.0", "RTSP/1.0"][..]),
            mut headers in prop::collection::vec("(X-Upgrade|Upgrade-Insecure-Requests|Host): [ -~]{0,20}", 0..5),
            upgrade in prop::option::of(("[uU]pgrad[eE]: ?(websocket|TLS/1\\.2|h2c, x)", 0..5_usize)),
            end in "\r?\n",
            body in prop_oneof![any::<Vec<u8>>(), Just(b"Upgrade: websocket\r\n".to_vec())],
        ) {
            let is_plain = version.starts_with("HTTP/1") && upgrade.is_none();
            if let Some((header, at)) = upgrade {
                headers.insert(at.min(headers.len()), header);
            }
            headers.insert(0, format!("{start}{path} {version}"));
            let request = [(headers.join(&end) + &end + &end).into_bytes(), body].concat();
            prop_assert_eq!(is_plain_http(&request), is_plain);
            for len in 0..request.len() {
                let is_understood = is_plain_http(&request[..len]);
                prop_assert!(!is_plain || is_understood == (len >= start.len()), "{len} bytes");
            }
        }
    }
}
