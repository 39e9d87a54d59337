//! Chunks and records from other nodes, ranges and first bytes from clients, and links and pages from origins: no panic, and never more than there is.
#![no_main]

use bytes::Bytes;
use fabric_content::extents::Extent;
use fabric_content::read::wire;
use fabric_content::{Object, chunk, span};
use fabric_web::collection::{self, Manifest};
use fabric_web::kinds::KINDS;
use fabric_web::links::Links;
use fabric_web::page::{Coding, Page};
use fabric_web::protocol::is_plain_http;
use fabric_web::range::{Wanted, wanted};
use fabric_web::registry::{self, Challenge, Token};
use fabric_web::{Part, Place, Record, Sha256, cookies, hub, namespace, npm, region, write};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let bytes = Bytes::copy_from_slice(input);
    if let (Some(data), Some(appendix)) = (chunk::data(&bytes), chunk::appendix(&bytes)) {
        assert_eq!(4 + data.len() + appendix.len(), bytes.len());
        _ = chunk::join(&[(bytes.clone(), 0..data.len() / 2), (bytes, data.len() / 2..data.len())]);
    }
    assert!(wire::decode_read(input).is_none_or(|(read, _)| read.range.end <= read.object.length));
    assert!(wire::FrameHeader::decode(input).is_none_or(|header| header.encode() == input));
    if let Ok(record) = Record::decode(input) {
        assert_eq!(Record::decode(&record.encode()), Ok(record));
    }
    if let Ok(claim) = fabric_content::claim::Claim::decode(input) {
        assert_eq!(fabric_content::claim::Claim::decode(&claim.encode()), Ok(claim));
    }
    _ = fabric_content::claim::decode_sources(input);
    assert!(span::Query::decode(input).ok().is_none_or(|query| !query.range.is_empty()));
    _ = span::Location::decode(input);
    let entry = naming::Name::of([b"owners", &b"files"[..], b"a", input].map(naming::Component::generic));
    _ = entry.map(|entry| fabric_content::pool::offer::Offer::parse(entry.as_name()));
    let object = Object { name: naming::Name::root(), length: 3 << 20 };
    if let Some(extent) =
        naming::NameRef::from_bytes(input).ok().and_then(|name| Extent::parse(&object, name))
    {
        assert!(extent.range.start < extent.range.end && extent.range.end <= object.length);
    }
    let text = String::from_utf8_lossy(input);
    assert!(!is_plain_http(input) || (input[0].is_ascii_uppercase() && text.contains(" /")));
    assert!(is_plain_http(&[b"PUT / HTTP/1.1\r\n\r\n", input].concat()), "a body does not count");
    _ = is_plain_http(&[b"GET / HTTP/1.1\r\n", input].concat());
    let upgrading = [b"GET / HTTP/1.1\r\nhost: a\r\nupgrade: h2c\r\nhttp2-settings:\r\n", input].concat();
    assert!(node_part::http::upgrade_frame(&upgrading).is_none_or(|(_, frame)| frame.len() <= 16 << 10));
    _ = (Manifest::parse(input), collection::commit(input), collection::tree(input));
    _ = (collection::objects(input), collection::next_query(&text), collection::listed_path(input));
    _ = (Token::parse(input), write::deleted_keys(&text).count(), region::explain(input, "advice"));
    assert!(registry::pull_scope(&text).is_none_or(|scope| !scope.contains([' ', ','])));
    _ = (hub::Resource::parse(&text).map(|resource| resource.path_at("main")), npm::is_bare_tarball(&text));
    _ = (text.parse::<namespace::HostPattern>(), text.parse().map(|uri| namespace::of(&uri)));
    let hub: Place = "http://h/a/".parse().expect("an address");
    _ = (text.parse::<Place>(), hub.here(&text, "/hub"), hub.url(&text, Some(&text)), Sha256::parse(&text));
    assert!(fabric_web::name::of_url(&naming::Digest::of(b""), Some(&text), &text, &text).is_ok());
    for mirror in fabric_web::mirror::parse_all(&Vec::from_iter(text.lines())).unwrap_or_default() {
        assert!(mirror.secret_url().parse::<Place>().is_ok() && !mirror.server().contains(['@', '?']));
    }
    let rules = KINDS[input.len() % KINDS.len()].1();
    let links = Links { origin: &hub, rules: &rules, node: "http://node", front: "/hub" };
    _ = (rules.digest_in_path(&text), rules.rewrites(&text), links.resolve(&text));
    let rewrite = |size| {
        let mut rewriter = links.rewriter(&hub).expect("a few short texts");
        input
            .chunks(size)
            .map(Some)
            .chain([None])
            .flat_map(|piece| rewriter.rewrite(piece))
            .collect::<Vec<_>>()
    };
    assert_eq!(rewrite(3), rewrite(usize::MAX));
    let mut page = Page::new(links.rewriter(&hub).expect("a few short texts"), Coding::Gzip);
    page.push(input.to_vec().into());
    if std::iter::from_fn(|| page.next_piece().transpose()).all(|piece| piece.is_ok()) {
        _ = page.finish();
    }
    _ = Challenge::parse(&text).map(|challenge| challenge.token_url());
    let lines = text.lines().filter_map(|line| line.split_once(':'));
    let mut headers =
        lines.filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect();
    for status in [http::StatusCode::OK, http::StatusCode::PARTIAL_CONTENT] {
        if let Ok(Part { body, range }) = Part::of(status, &headers) {
            assert!(range.start < range.end && range.end <= body.length);
        }
    }
    _ = (fabric_web::fields::lifetime(&headers), fabric_web::vendor::unknown(&headers, &text, &[]));
    _ = (fabric_web::fields::age(&headers), registry::token_expiry(&headers));
    if let Ok(value) = text.parse() {
        headers.insert("ratelimit", value);
        _ = fabric_web::fields::time_until_new_quota(&headers);
    }
    cookies::mark(&naming::Digest::of(b"a"), &mut headers);
    cookies::filter(&naming::Digest::of(b"b"), &mut headers);
    let Some((length, text)) = input.split_first_chunk() else { return };
    let length = u64::from_le_bytes(*length);
    if let Wanted::Part(range) = wanted(&String::from_utf8_lossy(text), length) {
        assert!(range.start < range.end && range.end <= length);
    }
});
