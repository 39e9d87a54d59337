//! The keys of an `[[origin]]` that is an HTTP server.

use std::fmt::Display;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use axum::http::HeaderName;
use axum::http::uri::Authority;
use fabric_switch::intercept;
use fabric_web::credentials::Credentials;
use fabric_web::kinds::{KINDS, add_host_rules, better_kind};
use fabric_web::rules::DIGEST;
use fabric_web::{Place, Rules, folder, immutable};
use hyper_util::client::proxy::matcher::Matcher;
use ipnet::IpNet;
use naming::{Digest, Rack};
use node_part::config::values::{integer, tls};
use node_part::config::{Document, Reader};
use node_part::secret_url::SecretUrl;
use node_part::tls::{ClientCa, Tls};

use super::node_names;

/// The longest time for which a revoked token may still read, or a replaced file may still be served.
const MAX_REMEMBER_S: u64 = 60;
/// The longest grace period: one week.
const MAX_GRACE_S: u64 = 7 * 24 * 3600;
/// The default of `immutable_s`: one week.
const IMMUTABLE_S: u64 = 7 * 24 * 3600;
/// The maximum of `immutable_s`: one year.
const MAX_IMMUTABLE_S: u64 = 365 * 24 * 3600;
/// The default of `parallel_ranges`: enough for four split downloads at once.
const PARALLEL_RANGES: u64 = 32;
/// The expected value of `permission_folders`.
const FOLDERS: &str = "folders that begin and end with a slash, such as \"/bucket/sets/*/\"";
/// Keys that mean nothing for a folder.
const KEYS: [&str; 30] = [
    "intercept",
    "rack",
    "bandwidth",
    "parallel_ranges",
    "listen",
    "tls",
    "group",
    "kind",
    "host",
    "node_names",
    "follow",
    "rewrite",
    "links",
    "link_credentials",
    "credentials",
    "drop_keys",
    "drop_headers",
    "digest_paths",
    "digest_headers",
    "indexes",
    "harmless_headers",
    "shared",
    "trust_peers",
    "honor_max_age",
    "immutable_s",
    "immutable_paths",
    "permission_folders",
    "ignore_no_store",
    "grace_s",
    "proxy",
];

/// An HTTP server.
#[derive(Clone, Debug, PartialEq)]
pub struct WebOrigin {
    /// Ends with a slash.
    pub url: SecretUrl,
    /// The same URL, as the relay uses it.
    pub place: Place,
    /// An address of this node that is for this origin alone. Its paths are there as they are.
    pub listen: Option<SocketAddr>,
    /// TLS at that address.
    pub tls: Option<Tls>,
    /// The `HOST:PORT` of the server, if the switch hands its connections to the node.
    pub intercept: Option<String>,
    /// Origins of one group share bodies with equal digests.
    pub group: Option<String>,
    /// How long a permission of the server holds.
    pub remember: Duration,
    /// Its `kind`.
    pub kind: Option<&'static str>,
    /// Bytes a second that this node reads from it, at most.
    pub bandwidth: Option<u64>,
    /// Maximum number of ranges that the node fetches ahead of its readers, each over a further connection.
    pub parallel_ranges: u64,
    /// The rack of the server, which tells whether it is nearer than a peer.
    pub rack: Option<Rack>,
    /// The needs of its clients.
    pub rules: Rules,
    /// The proxy through which the node reaches it.
    pub proxy: Proxy,
}

/// The proxy for an origin.
#[derive(Clone, Debug, PartialEq)]
pub enum Proxy {
    /// As `http_proxy`, `https_proxy`, `all_proxy` and `no_proxy` say.
    Environment,
    /// No proxy, whatever the environment says.
    None,
    /// This proxy.
    Url(SecretUrl),
}

impl Proxy {
    /// Returns the rules that choose a proxy for a URL.
    pub(crate) fn matcher(&self) -> Matcher {
        match self {
            Self::Environment => Matcher::from_env(),
            Self::None => Matcher::builder().build_lossy(),
            // The reader of the configuration has checked the URL.
            Self::Url(url) => Matcher::builder().all(url.expose().as_str()).build_lossy(),
        }
    }
}

impl WebOrigin {
    /// Returns the digest by which nodes recognize the origin, and under which they cache its bodies.
    ///
    /// A password or a token in the `url` may be renewed, so the origin's `name` stands in for it. That keeps two origins with
    /// different tokens apart.
    pub(crate) fn identity(&self, name: &str) -> Digest {
        if !self.place.has_credentials() {
            return self.former_identity();
        }
        // A user without a password is a token.
        let url = self.url.expose();
        let user = url.password().map_or("", |_| url.username());
        Digest::of(format!("login {name} {user} {}{}", self.place.root(), self.place.path()).as_bytes())
    }

    /// Returns the identity that earlier releases used.
    pub(crate) fn former_identity(&self) -> Digest {
        Digest::of(format!("url {}", self.url.expose()).as_bytes())
    }

    /// Returns the digest that all origins of its `group` have. Origins with different `client_ca` share no bodies.
    pub(crate) fn group_identity(&self) -> Option<Digest> {
        let group = self.group.as_ref()?;
        let guard = self.client_ca().map(|ca| format!("client_ca {} ", ca.0)).unwrap_or_default();
        Some(Digest::of(format!("{guard}group {group}").as_bytes()))
    }

    /// Returns the CA of which each reader of the origin needs a certificate, at any port.
    pub(crate) fn client_ca(&self) -> Option<ClientCa> {
        self.tls.as_ref()?.demanded_ca()
    }

    /// Returns a note for `check` if another `kind` fits the origin's host better.
    pub(crate) fn suggestion(&self, name: &str) -> Option<String> {
        let kind = self.kind?;
        let better = better_kind(kind, &self.place)?;
        let host = self.place.host();
        Some(format!(
            "origin `{name}` has `kind = \"{kind}\"`; use `kind = \"{better}\"`, which has the rules that `--mirror` uses for {host}"
        ))
    }

    /// Returns `None` without a valid `url`. `clients` are those of `[content]`.
    pub(super) fn read(
        table: &mut Reader<'_, '_>,
        document: &Document<'_>,
        clients: &[IpNet],
    ) -> Option<Self> {
        Self::read_at(url(table), table, document, clients)
    }

    /// Reads all keys but `url`.
    pub(super) fn read_at(
        url: Option<(SecretUrl, Place)>,
        table: &mut Reader<'_, '_>,
        document: &Document<'_>,
        clients: &[IpNet],
    ) -> Option<Self> {
        let listen = table.parsed::<SocketAddr>("listen", "an address and a port, such as \"0.0.0.0:5000\"");
        let listen = listen.inspect(|listen| document.listens("[[origin]]", listen.value, &listen.span));
        let tls = tls(table, "origin.");
        let intercept = intercepted_server(table, document, url.as_ref(), clients);
        let group = table.text("group").map(|group| group.value);
        let remember = remember(table);
        let kind = table.word("kind", &KINDS.map(|kind| (kind.0, kind))).map(|kind| kind.value);
        let mut rules_of_kind = kind.map(|(_, rules)| rules()).unwrap_or_default();
        if let (Some((name, _)), Some((_, place))) = (kind, &url) {
            add_host_rules(name, place, &mut rules_of_kind);
        }
        let mut rules = rules(table, rules_of_kind);
        rules.node_names =
            node_names::read(table, url.as_ref().map(|(_, place)| place), rules.host_of_client);
        let credentials =
            [("all", Credentials::All), ("tokens", Credentials::Tokens), ("none", Credentials::None)];
        let credentials = table.word("credentials", &credentials).map(|word| word.value);
        let (proxy, bandwidth) = (proxy(table), super::bandwidth(table, "bandwidth"));
        let parallel_ranges = integer(table, "parallel_ranges", 0..=1024, PARALLEL_RANGES);
        let rack = table.parsed::<Rack>("rack", "a rack, such as \"site/row/rack\"").map(|rack| rack.value);
        for key in KEYS.into_iter().filter(|key| table.has(key) && url.is_none() && !table.has("url")) {
            table.error(
                &table.span,
                format!("`{key}` is for HTTP servers only"),
                format!("remove `{key}`, or give `url`"),
            );
        }
        if tls.is_some() && !table.has("listen") {
            table.error(
                &table.span,
                "[origin.tls] is for the origin's own address",
                "give `listen`, or use [content.tls]",
            );
        }
        if intercept.is_some() && tls.as_ref().is_some_and(|tls| tls.client_ca.is_some()) {
            let problem = "`client_ca` demands a certificate, which an intercepted client cannot show";
            table.error(&table.span, problem, "remove `intercept`, or `client_ca` in [origin.tls]");
        }
        let (url, place) = url?;
        rules.credentials = credentials.unwrap_or_else(|| Credentials::of_host(place.host()));
        rules.has_password = place.authorization().is_some();
        check_folders(table, &rules, remember);
        Some(Self {
            url,
            place,
            listen: listen.map(|listen| listen.value),
            tls,
            intercept,
            group,
            remember,
            kind: kind.map(|(name, _)| name),
            bandwidth,
            parallel_ranges,
            rack,
            rules,
            proxy,
        })
    }
}

/// Reads `remember_s`, which folders have too.
pub(super) fn remember(table: &mut Reader<'_, '_>) -> Duration {
    Duration::from_secs(integer(table, "remember_s", 0..=MAX_REMEMBER_S, 0))
}

fn url(table: &mut Reader<'_, '_>) -> Option<(SecretUrl, Place)> {
    let url = table.parsed::<SecretUrl>("url", "`http://HOST/PATH/`")?;
    let Ok(place) = url.value.expose().as_str().parse() else {
        table.error(&url.span, "`url` is not a valid HTTP server address", "give `http://HOST/PATH/`");
        return None;
    };
    Some((url.value.into_folder(), place))
}

/// Reads `intercept`, and returns the `HOST:PORT` in `url` if it is true.
fn intercepted_server(
    table: &mut Reader<'_, '_>,
    document: &Document<'_>,
    url: Option<&(SecretUrl, Place)>,
    clients: &[IpNet],
) -> Option<String> {
    let (span, (url, place)) = intercept::config::read(table).zip(url)?;
    let url = url.expose();
    if url.scheme() != "http" || place.has_credentials() {
        let remedy = "remove `intercept`, and give clients the node's address";
        table.error(&span, "`intercept` needs a `url` with `http://` and without credentials", remedy);
        return None;
    }
    let server = format!("{}:{}", url.host_str()?, url.port_or_known_default()?);
    intercept::config::check(document, &span, "[[origin]]", [server.as_str()], clients);
    Some(server)
}

fn proxy(table: &mut Reader<'_, '_>) -> Proxy {
    let Some(text) = table.text("proxy") else { return Proxy::Environment };
    match text.value.parse() {
        Ok(url) => return Proxy::Url(url),
        Err(_) if text.value == "none" => {}
        Err(error) => table.error(
            &text.span,
            format!("`proxy` is not a valid HTTP proxy address: {error}"),
            "give `http://HOST:PORT`, or `none`",
        ),
    }
    Proxy::None
}

/// Adds the other keys to the rules of the `kind`.
fn rules(table: &mut Reader<'_, '_>, mut rules: Rules) -> Rules {
    if let Some(host) = table.word("host", &[("client", true), ("origin", false)]) {
        rules.host_of_client = host.value;
    }
    if let Some(sends) = table.boolean("link_credentials") {
        rules.link_credentials = sends.value;
    }
    rules.shared = table.boolean("shared").is_some_and(|shared| shared.value);
    rules.trust_peers = table.boolean("trust_peers").is_some_and(|trusts| trusts.value);
    rules.honor_max_age = table.boolean("honor_max_age").is_some_and(|honors| honors.value);
    rules.immutable_lifetime =
        Duration::from_secs(integer(table, "immutable_s", 0..=MAX_IMMUTABLE_S, IMMUTABLE_S));
    if let Some(ignores) = table.boolean("ignore_no_store") {
        rules.ignore_no_store = ignores.value;
    }
    if let Some(allows) = table.boolean("stale_if_error") {
        rules.stale_if_error = allows.value;
    }
    rules.grace = Duration::from_secs(integer(table, "grace_s", 0..=MAX_GRACE_S, 0));
    let is_host = |host: &String| {
        let host = host.trim_prefix("*.");
        !host.contains(['*', '@']) && host.parse::<Authority>().is_ok()
    };
    let is_path = |path: &String| path.trim_start_matches('!').starts_with(['/', '*']);
    let has_digest = |path: &String| is_path(path) && path.ends_with(DIGEST);
    let is_field =
        |rule: &String| rule.split(':').next().is_some_and(|name| name.parse::<HeaderName>().is_ok());
    let follow = list(table, "follow", "hosts such as \"*.cdn.example\" or \"store:9000\"", is_host);
    rules.follow.extend(follow.iter().map(|host| host.to_ascii_lowercase()));
    rules.rewrite.extend(list(table, "rewrite", "paths such as \"*/index.json\"", is_path));
    rules.indexes.extend(list(table, "indexes", "paths such as \"/api/*\"", is_path));
    let folders = list(table, "permission_folders", FOLDERS, |pattern: &String| folder::is_pattern(pattern));
    rules.permission_folders = folders.iter().map(|pattern| immutable::plain_pattern(pattern)).collect();
    let immutable_paths = list(table, "immutable_paths", "paths such as \"/sets/*\"", is_path);
    rules.immutable_paths = immutable_paths.iter().map(|pattern| immutable::plain_pattern(pattern)).collect();
    if !immutable_paths.is_empty() && !rules.honor_max_age && folders.is_empty() {
        table.error(&table.span, "`immutable_paths` needs `honor_max_age`", "add `honor_max_age = true`");
    }
    // The pattern of a folder would match no file.
    if let Some(folder) = immutable_paths.iter().find(|pattern| pattern.ends_with('/')) {
        let problem = format!("`{folder}` in `immutable_paths` matches no file");
        table.error(&table.span, problem, format!("give `{folder}*` for all files below it"));
    }
    let is_no_login = |name: &HeaderName| !matches!(name.as_str(), "authorization" | "cookie");
    rules.harmless_headers.extend(list(
        table,
        "harmless_headers",
        "headers that are not credentials, such as \"x-trace-id\"",
        is_no_login,
    ));
    let links = list::<String>(
        table,
        "links",
        "URLs without credentials, such as \"https://files.example\"",
        |link| {
            link.parse::<SecretUrl>().is_ok()
                && link.parse::<Place>().is_ok_and(|place| !place.has_credentials())
        },
    );
    // The kind may already have a link that the section lists.
    let mut links: Vec<Place> = links.iter().filter_map(|link| link.parse().ok()).collect();
    links.retain(|link| !rules.links.contains(link));
    rules.links.extend(links);
    rules
        .drop_keys
        .extend(list::<String>(table, "drop_keys", "keys such as \"xetHash\"", |key| !key.is_empty()));
    rules.drop_headers.extend(list(
        table,
        "drop_headers",
        "headers such as \"alt-svc\" or \"link: text\"",
        is_field,
    ));
    rules.digest_paths.extend(list(
        table,
        "digest_paths",
        "paths such as \"*/objects/{sha256}\"",
        has_digest,
    ));
    rules.digest_headers.extend(list::<HeaderName>(
        table,
        "digest_headers",
        "headers such as \"x-checksum-sha256\"",
        |_| true,
    ));
    rules
}

/// Refuses `permission_folders` that can have no effect.
fn check_folders(table: &mut Reader<'_, '_>, rules: &Rules, remember: Duration) {
    if rules.permission_folders.is_empty() {
        return;
    }
    if rules.is_registry || rules.is_hub {
        let problem = "`permission_folders` is not for a registry or a model hub";
        return table.error(&table.span, problem, "remove `permission_folders`");
    }
    if remember.is_zero() && table.has("remember_s") {
        table.error(
            &table.span,
            "`permission_folders` has no effect with `remember_s = 0`",
            "remove `remember_s`",
        );
    }
    if rules.immutable_lifetime.is_zero() {
        table.error(
            &table.span,
            "`permission_folders` has no effect with `immutable_s = 0`",
            "remove `immutable_s`",
        );
    }
    if rules.credentials == Credentials::None {
        let problem = "`permission_folders` has no effect, because this origin gets no credentials";
        table.error(&table.span, problem, "set `credentials = \"all\"`, or remove `permission_folders`");
    }
}

fn list<T: FromStr<Err: Display>>(
    table: &mut Reader<'_, '_>,
    key: &'static str,
    expected: &'static str,
    fits: impl Fn(&T) -> bool,
) -> Vec<T> {
    let items = table.parsed_list::<T>(key, expected).map(|list| list.value).unwrap_or_default();
    for item in items.iter().filter(|item| !fits(&item.value)) {
        table.error(&item.span, format!("this entry of `{key}` is not valid"), format!("give {expected}"));
    }
    items.into_iter().map(|item| item.value).collect()
}

#[cfg(test)]
mod tests;
