//! The traffic, the transfers and the origins of this node, for the view of the fleet.

use fabric_content::claim::Source;
use fabric_content::route::ActiveRoute;
use fabric_web::name::is_web;
use naming::{Digest, NameRef, NodeId};
use node_part::report::{Setting, Traffic, Transfer};

use crate::ContentPart;
use crate::config::{Config, Place, WebOrigin};

impl ContentPart {
    /// Returns the traffic of folders and HTTP origins.
    pub(crate) fn traffic(&self) -> Traffic {
        let folders = self.content.fetched_bytes("files");
        let mut traffic = Traffic {
            requests: self.frontend.folder_requests.get(),
            served_bytes: self.web.origins.responses.served_bytes(),
            peer_bytes: folders.nodes + self.content.streamed_bytes(),
            origin_bytes: folders.origin,
            ..Traffic::default()
        };
        self.web.origins.add_to(&mut traffic);
        traffic
    }

    /// Returns the downloads under way, also those of HDFS blocks.
    pub(crate) fn transfers(&self) -> Vec<Transfer> {
        let routes = self.content.routes().map(|routes| routes.active()).unwrap_or_default();
        routes.into_iter().filter_map(|route| transfer(route, self.files.root().as_name())).collect()
    }
}

/// Returns the digests of the origins. They leave out credentials, and keys that depend on the rack, such as `proxy` and `bandwidth`.
pub(crate) fn origin_digests(config: &Config) -> Vec<Setting> {
    let url = |name: &str, url: &str| Setting::new("origin", name, "url", &url);
    let mut settings = Vec::new();
    for (name, place) in &config.origins {
        match place {
            Place::Folder(_) => settings.push(url(name, "folder")),
            Place::Web(web) => {
                settings.push(url(name, &format!("{}{}", web.place.root(), web.place.path())));
                settings.push(Setting::new("origin", name, "client_ca", &web.client_ca().is_some()));
                settings.extend(rule_digests(name, web));
            }
        }
    }
    for (name, registries) in &config.registries {
        settings.push(url(name, "registries"));
        settings.extend(rule_digests(name, &registries.template));
    }
    settings
}

fn rule_digests(name: &str, WebOrigin { kind, group, remember, rules, .. }: &WebOrigin) -> [Setting; 3] {
    // An origin without a kind has the rules of `http`.
    let kind = kind.filter(|kind| *kind != "http");
    let access = (rules.shared, rules.trust_peers, remember, rules.honor_max_age, rules.grace);
    [
        Setting::new("origin", name, "kind or group", &(kind, group)),
        Setting::new("origin", name, "shared, trust_peers, remember_s, honor_max_age or grace_s", &access),
        Setting::new("origin", name, "stale_if_error", &rules.stale_if_error),
    ]
}

/// Returns `None` while the route has no source.
fn transfer(route: ActiveRoute, files: NameRef<'_>) -> Option<Transfer> {
    let (name, [even, odd]) = (route.name.as_name(), route.stripes);
    let label = match route.label {
        Some(label) => label,
        None if is_web(name) => return None,
        // The last component is the version.
        None => name.strip_prefix(files).unwrap_or(name).parent()?.to_string(),
    };
    let id = |source: Source| source.node().map_or(0, NodeId::get);
    Some(Transfer {
        id: u64::from_le_bytes(*Digest::of(name.as_bytes()).as_bytes().first_chunk()?),
        label,
        length: route.length,
        position: even.position.max(odd.position),
        bytes_per_s: even.throughput.saturating_add(odd.throughput),
        sources: [even.source.or(odd.source)?, odd.source.or(even.source)?].map(id),
    })
}
