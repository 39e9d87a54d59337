//! Short forms of addresses, so that one template suits both IP versions: `"${IP}"` and `"[${IP}]:7000"`.

use std::net::{Ipv4Addr, Ipv6Addr};

/// Rewrites an address as `HOST:PORT`: adds a missing port, and removes the brackets around an IPv4 address. Checks nothing.
pub(super) fn normalize(text: &str, default_port: u16) -> String {
    if text.parse::<Ipv6Addr>().is_ok() {
        return format!("[{text}]:{default_port}");
    }
    let has_port = text.contains(':') && !text.ends_with(']');
    let text = if has_port { text.to_owned() } else { format!("{text}:{default_port}") };
    match text.strip_prefix('[').and_then(|rest| rest.split_once("]:")) {
        Some((host, port)) if host.parse::<Ipv4Addr>().is_ok() => format!("{host}:{port}"),
        _ => text,
    }
}

/// Returns `true` for an IPv6 address whose last group was probably meant as its port, such as `fd00::1:6364`.
pub(super) fn lacks_brackets(text: &str, default_port: u16) -> bool {
    text.strip_suffix(&format!(":{default_port}")).is_some_and(|host| host.parse::<Ipv6Addr>().is_ok())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, SocketAddr};

    use naming::HostPort;

    use super::*;

    #[test]
    fn each_template_suits_both_ip_versions() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let v6 = Ipv6Addr::from(random.u128(..) >> random.u32(..128));
            for ip in [IpAddr::from(Ipv4Addr::from(random.u32(..))), v6.into()] {
                let full = SocketAddr::new(ip, random.u16(..));
                for text in [full.to_string(), format!("[{ip}]:{}", full.port())] {
                    assert_eq!(normalize(&text, 7).parse(), Ok(full));
                    assert!(!lacks_brackets(&text, full.port()));
                }
                for text in [ip.to_string(), format!("[{ip}]")] {
                    assert_eq!(normalize(&text, 7).parse(), Ok(SocketAddr::new(ip, 7)));
                }
            }
        }
    }

    #[test]
    fn mistakes_do_not_become_addresses() {
        for text in ["", "6364", ":1", "a:", "[]", "[a]:1", "10.0.1", "[10.0.0.1]1", "[::1"] {
            assert!(normalize(text, 7).parse::<HostPort>().is_err(), "{text}");
        }
        assert!(lacks_brackets("fd00::1:6364", 6364));
    }
}
