//! Files of a configuration, parted by form feeds: no panic, and each problem has a line of its file.
#![no_main]

use libfuzzer_sys::fuzz_target;
use node_part::config::Document;
use node_part::node::Node;
use node_part::secret_url::{SecretUrl, redact};

fuzz_target!(|text: &str| {
    redact(text);
    if let Ok(url) = text.parse::<SecretUrl>() {
        assert!(!url.to_string().contains('?'));
    }
    // Each file has its text as its name.
    let document = Document::parse_all(text.split('\x0c').map(|text| (text, text)));
    Node::read(&document);
    if let Some(mut fabric) = document.table("fabric") {
        fabric.address::<std::net::SocketAddr>("listen", 6364, "an address");
    }
    assert!(document.finish().iter().all(|problem| problem.line <= problem.file.split('\n').count()));
});
