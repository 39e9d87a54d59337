//! Any bytes as an address, a token, a request and a reply: no panic, and what is read is written the same.
#![no_main]

use libfuzzer_sys::fuzz_target;
use node_join::message::{Reply, Request, decode, encode};
use node_join::{Token, origins};

fuzz_target!(|data: &[u8]| {
    if let Ok(text) = str::from_utf8(data)
        && let Ok(token) = text.parse::<Token>()
    {
        assert_eq!(token.to_string(), text.trim());
    }
    if let Ok(address) = String::from_utf8_lossy(data).parse::<naming::HostPort>() {
        assert_eq!(address.to_string().parse(), Ok(address));
    }
    if let Ok(request) = decode::<Request>(data) {
        assert_eq!(decode::<Request>(&encode(&request)).ok(), Some(request));
    }
    if let Ok(Reply::Welcome(welcome)) = decode(data) {
        for shared in welcome.origins.iter().filter_map(origins::shareable) {
            assert!(!shared.contains_key("path"));
            assert_eq!(origins::shareable(&shared), Some(shared));
        }
    }
});
