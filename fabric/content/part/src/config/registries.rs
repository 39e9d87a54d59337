//! An `[[origin]]` with `registries`: it mirrors each OCI registry that fits one of its patterns.

use fabric_web::namespace::{self, HostPattern};
use node_part::config::{Document, Reader};
use node_part::secret_url::SecretUrl;

use super::WebOrigin;

/// Keys that are about one server, or that would let the registries read each other's bodies.
const REFUSED_KEYS: [&str; 9] = [
    "path",
    "url",
    "listen",
    "tls",
    "intercept",
    "group",
    "link_credentials",
    "pool_disks",
    "disk_share_percent",
];

/// An origin that stands for many registries.
#[derive(Clone, Debug, PartialEq)]
pub struct Registries {
    patterns: Vec<HostPattern>,
    /// The settings of each registry. The address in them is a placeholder.
    pub(crate) template: WebOrigin,
}

impl Registries {
    /// Returns `None` if the section has no valid `registries`.
    pub(super) fn read(table: &mut Reader<'_, '_>, document: &Document<'_>) -> Option<Self> {
        let patterns = table.parsed_list::<HostPattern>("registries", "hosts such as \"*.pkg.dev\"");
        if !table.has("registries") {
            return None;
        }
        for key in REFUSED_KEYS.into_iter().filter(|key| table.has(key)) {
            let remedy = format!("remove `{key}`, or give that registry an [[origin]] of its own");
            table.error(&table.span, format!("`{key}` cannot be combined with `registries`"), remedy);
        }
        _ = table.text("url");
        let template = WebOrigin::read_at(address("registry.invalid"), table, document, &[])?;
        if !template.rules.is_registry {
            table.error(&table.span, "`registries` is for OCI registries", "set `kind = \"registry\"`");
        }
        Some(Self { patterns: patterns?.value.into_iter().map(|pattern| pattern.value).collect(), template })
    }

    /// Returns the origin for a registry, if a pattern allows it.
    pub(crate) fn origin(&self, registry: &str) -> Option<WebOrigin> {
        if !self.patterns.iter().any(|pattern| pattern.allows(registry)) {
            return None;
        }
        let (url, place) = address(namespace::server(registry))?;
        Some(WebOrigin { url, place, ..self.template.clone() })
    }
}

fn address(host: &str) -> Option<(SecretUrl, fabric_web::Place)> {
    let url = format!("https://{host}/");
    url.parse().ok().zip(url.parse().ok())
}
