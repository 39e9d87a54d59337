//! The traffic, the transfers and the origins of this node, for the view of the fleet.

use fabric_content::claim::Source;
use fabric_content::route::ActiveRoute;
use fabric_web::name::is_web;
use naming::{Digest, NameRef, NodeId};
use node_part::report::{Report, Setting, Traffic, Transfer};

use crate::ContentPart;
use crate::config::{Config, Place, WebOrigin};

impl ContentPart {
    /// Adds each folder and HTTP origin, and their sum as the service `files`.
    pub(crate) fn report_traffic(&self, report: &mut Report) {
        self.register_origins();
        let origins = &self.web.origins;
        let fetched_bytes = self.content.fetched_bytes("files").origin + origins.received();
        let mut sum = Traffic { fetched_bytes, bypasses: origins.bypasses(), ..Traffic::default() };
        let own = self.files.own();
        for upstream in origins.responses.upstreams() {
            sum.add(&upstream.traffic);
            let is_used = own.contains_key(&upstream.name) || upstream.traffic != Traffic::default();
            if is_used && !upstream.name.is_empty() {
                report.upstreams.push(upstream);
            }
        }
        report.traffic.insert("files".to_owned(), sum);
    }

    /// Gives each origin of this node its counters before its first request. A rate of a metric would otherwise miss that request.
    pub(crate) fn register_origins(&self) {
        for origin in self.files.own().keys().map(String::as_str).chain([""]) {
            self.web.origins.responses.entry(origin);
        }
    }

    /// Returns the downloads under way, also those of HDFS blocks.
    pub(crate) fn transfers(&self) -> Vec<Transfer> {
        let routes = self.content.routes().map(|routes| routes.active()).unwrap_or_default();
        let routed = routes.into_iter().filter_map(|route| transfer(route, self.files.root().as_name()));
        routed.chain(self.web.downloads.transfers()).collect()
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

/// Returns the id of an object's transfers, which is the same at all nodes.
pub(crate) fn transfer_id(name: NameRef<'_>) -> u64 {
    Digest::of(name.as_bytes()).as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes)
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
        id: transfer_id(name),
        label,
        length: route.length,
        position: even.position.max(odd.position),
        bytes_per_s: even.throughput.saturating_add(odd.throughput),
        sources: [even.source.or(odd.source)?, odd.source.or(even.source)?].map(id),
    })
}
