//! `BUCKET.NAME` shares the cache of path style, for each name in `node_names`.

use axum::http::{HeaderMap, HeaderValue, Method, header};
use fabric_web::Outcome;
use node_part::config::Document;

use super::file::File;
use super::fleet::{Fleet, ORIGIN};
use super::with_keys;
use crate::config::{Config, Place};

const KEYS: &str = "kind = 's3'\nhonor_max_age = true\nimmutable_paths = ['*']";
const NAMES: &str = "node_names = ['s3.test']";
const LENGTH: u64 = 5000;

/// Gives the server one file under its paths in both styles.
fn put(fleet: &Fleet) {
    for path in ["/a", "/lake/a"] {
        fleet.server.put(path, File::public(LENGTH));
    }
}

fn host(name: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(name))])
}

/// Reads a file at node 0, and compares it with direct access.
async fn read(fleet: &Fleet, name: &'static str, path: &str) -> Outcome {
    let download = fleet.request_with(0, Method::GET, path, host(name)).await;
    let outcome = *download.response.extensions().get().unwrap();
    download.finish().await;
    outcome
}

/// Reloads node 0 with an origin for each name. All have the server's `url`, and [`NAMES`].
fn list_names(fleet: &Fleet, origins: &[&str]) {
    let web = fleet.cache(0);
    let url = web.origins.named(ORIGIN).unwrap().server.as_ref().unwrap().place.root();
    let section = |name| format!("[[origin]]\nname = '{name}'\nurl = '{url}'\n{KEYS}\n{NAMES}\n");
    let text = format!("[content]\n{}", String::from_iter(origins.iter().map(section)));
    let config = Config::read(&Document::parse("node.toml", &text)).unwrap();
    web.origins.set(config.origins.iter().map(|(name, place)| match place {
        Place::Web(origin) => (name, &**origin),
        Place::Folder(_) => unreachable!(),
    }));
}

#[test]
fn both_styles_share_one_copy_and_see_each_others_writes() {
    with_keys(&format!("{KEYS}\n{NAMES}"), async |fleet, _| {
        put(fleet);
        read(fleet, "s3.test", "/lake/a").await;
        for name in ["lake.s3.test", "Lake.S3.test.:8333"] {
            read(fleet, name, "/a").await;
        }
        assert_eq!(fleet.server.sent_bytes(), LENGTH);
        assert_eq!(read(fleet, "s3.test", "/lake/a").await, Outcome::Hit);
        fleet.request_with(0, Method::PUT, "/a", host("lake.s3.test")).await;
        fleet.server.change("/lake/a");
        assert_ne!(read(fleet, "s3.test", "/lake/a").await, Outcome::Hit);
    });
}

#[test]
fn a_record_of_release_0_8_is_found_and_revalidated() {
    for path in ["/a", "/a?x-id=GetObject"] {
        with_keys(KEYS, async |fleet, _| {
            put(fleet);
            fleet.server.put(path, File::public(LENGTH));
            // Without `node_names`, this host has the key that release 0.8.0 gave it.
            read(fleet, "lake.s3.test", "/a").await;
            assert_eq!(read(fleet, "lake.s3.test", "/a").await, Outcome::Hit);
            fleet.restart(0);
            list_names(fleet, &[ORIGIN]);
            assert_eq!(read(fleet, "lake.s3.test", path).await, Outcome::Revalidated, "{path}");
            read(fleet, "s3.test", "/lake/a").await;
            assert_eq!(fleet.server.sent_bytes(), LENGTH, "{path}");
        });
    }
}

#[test]
fn a_name_chooses_the_origin_for_a_proxy_and_for_commands() {
    with_keys(KEYS, async |fleet, _| {
        let origins = &fleet.cache(0).origins;
        let is_found = |host| origins.by_alias(host, &"/a".parse().unwrap()).is_some();
        list_names(fleet, &[ORIGIN]);
        for (host, is_alias) in
            [("s3.test", true), ("lake.s3.test:80", true), ("lake.s3.test:81", false), ("lakes3.test", false)]
        {
            assert_eq!([is_found(host), origins.has_host(None, host)], [is_alias; 2], "{host}");
        }
        let paths =
            ["s3.test", "lake.s3.test", "other.test"].map(|host| origins.path_at_name(ORIGIN, host, "/a"));
        assert_eq!(paths.each_ref().map(Option::as_deref), [Some("/a"), Some("/lake/a"), None]);
        list_names(fleet, &[ORIGIN, "second"]);
        assert!(!is_found("lake.s3.test"));
    });
}
