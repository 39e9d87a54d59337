//! `[kafka]` and `[[kafka.view]]`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use naming::Digest;
use node_budget::limit;
use node_part::config::values::{file, listen, loopback, networks, server_tls, size, tls};
use node_part::config::{Document, Located, Reader};
use node_part::secret_url::SecretUrl;
use node_part::tls::{ServerTls, Tls};
use stream::Predicate;
use stream::login::Mechanism;
use stream::predicate::{NoPredicate, OnError};
use stream_operator::Operator;

use crate::BoxError;
pub use crate::address::Address;
use crate::view::{MODULE, Options, Rule, View};

/// Maximum size of a WebAssembly module: half of the memory that an instance may have.
const MAX_MODULE_BYTES: u64 = 32 << 20;

const MECHANISMS: [(&str, Mechanism); 3] = [
    ("plain", Mechanism::Plain),
    ("scram-sha-256", Mechanism::ScramSha256),
    ("scram-sha-512", Mechanism::ScramSha512),
];
const ON_ERROR: [(&str, OnError); 3] =
    [("drop", OnError::Drop), ("pass", OnError::Pass), ("stop", OnError::Stop)];

/// `[kafka]`
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses of some brokers, `host:port`.
    pub brokers: Vec<String>,
    /// Address for clients. Broker N has the port that is N + 1 higher.
    pub listen: SocketAddr,
    /// The address that clients are told in place of `listen`.
    pub advertised: Option<Address>,
    /// Nodes to which clients can go if this one dies. `None` if they meet in Kafka.
    pub peers: Option<Vec<Address>>,
    /// Connections of all clients at a time.
    pub max_connections: usize,
    /// Connections from one address at a time.
    pub max_connections_per_client: usize,
    /// The registry with the schemas of values.
    pub schema_registry: Option<SecretUrl>,
    /// Whether offsets of views are committed so that brokers see no lag.
    pub zero_lag_at_brokers: bool,
    /// Whether the node serves clients without regard to the brokers' ACLs for hosts.
    pub ignore_host_acls: bool,
    /// Networks that may connect.
    pub clients: Vec<IpNet>,
    /// Bytes of memory for record batches.
    pub memory: u64,
    /// TLS to clients.
    pub tls: Option<Tls>,
    /// TLS to brokers.
    pub server_tls: Option<ServerTls>,
    /// Who the node is for brokers.
    pub user: Option<User>,
    /// Topics that show a part of another one.
    pub views: Vec<ViewConfig>,
}

/// `[kafka.sasl]`
#[derive(Clone, Debug)]
pub struct User {
    /// How the password is proved.
    pub mechanism: Mechanism,
    /// The name.
    pub user: String,
    /// File with the password.
    pub password_file: PathBuf,
}

/// `[[kafka.view]]`
#[derive(Clone, Debug)]
pub struct ViewConfig {
    pub(crate) topic: String,
    source: String,
    shows: Shows,
    options: Options,
}

/// Which records a view shows.
#[derive(Clone, Debug)]
enum Shows {
    /// Those for which a predicate is true.
    Where(String),
    /// Those that a module returns.
    Module(PathBuf),
}

impl ViewConfig {
    /// Loads the module, if there is one.
    ///
    /// # Errors
    /// If it cannot be used.
    pub(crate) fn open(&self) -> Result<Arc<View>, BoxError> {
        let (text, rule) = match &self.shows {
            Shows::Where(text) => {
                let broken = |error| Rule::Broken(format!("`where` is not a valid predicate: {error}"));
                (text.clone(), Rule::predicate(text).unwrap_or_else(broken))
            }
            Shows::Module(path) => {
                let failed = |error: BoxError| {
                    format!(
                        "the module of view `{}`, {}, cannot be used: {error}",
                        self.topic,
                        path.display()
                    )
                };
                let module = node_budget::small_file::read_at_most(path, MAX_MODULE_BYTES)
                    .map_err(|error| failed(error.into()))?;
                let operator = Operator::load(&module).map_err(|error| failed(error.into()))?;
                (format!("{MODULE}{}", Digest::of(&module)), Rule::Operator(operator))
            }
        };
        Ok(Arc::new(View::new(self.topic.clone(), self.source.clone(), text, rule, self.options.clone())))
    }
}

impl Config {
    /// Reads `[kafka]`; `None` without it.
    pub fn read(document: &Document<'_>) -> Option<Self> {
        let mut table = document.table("kafka")?;
        let mut address = SocketAddr::from(([127, 0, 0, 1], 9092));
        let place = listen(&mut table, &mut address);
        let clients = networks(&mut table, "clients").map_or_else(loopback, |clients| clients.value);
        let memory = size(&mut table, "memory", 16 << 20..=u64::MAX)
            .map_or(limit::capped(256 << 20, 8), |memory| memory.value.0);
        let brokers = brokers(&mut table);
        let tls = tls(&mut table, "kafka.");
        let server_tls = server_tls(&mut table, "kafka.");
        let user = user(&mut table);
        if server_tls.as_ref().is_some_and(|tls| tls.identity.is_some()) && !table.has("sasl") {
            let message = "brokers would authenticate all clients as the node, because of the `certificate` in [kafka.server_tls]";
            let remedy = "use a SASL_SSL listener of the brokers and add [kafka.sasl], or remove `certificate` and `key`";
            table.error(&table.span, message, remedy);
        }
        let advertised = table.parsed("advertised", "an address such as \"node1.example:9092\"");
        let advertised = advertised.map(|address| address.value);
        let peers = table.parsed_list("peers", "addresses such as \"node2.example:9092\"");
        let peers = peers.map(|peers| peers.value.into_iter().map(|peer| peer.value).collect());
        // Any member of the group in which peers meet could draw clients, and their passwords, to itself.
        let peers =
            peers.or_else(|| (user.is_some() || tls.is_some() || server_tls.is_some()).then(Vec::new));
        let mut limit = |key| table.integer(key, 1..=1_000_000).map(|limit| limit.value as usize);
        let max_connections = limit("max_connections").unwrap_or(20_000);
        let max_connections_per_client =
            limit("max_connections_per_client").unwrap_or(max_connections.div_ceil(2));
        let (schema_registry, views) = (schema_registry(&mut table), views(&mut table));
        let zero_lag_at_brokers = table.boolean("zero_lag_at_brokers").is_some_and(|zero| zero.value);
        let ignore_host_acls = table.boolean("ignore_host_acls").is_some_and(|ignore| ignore.value);
        let span = place.unwrap_or_else(|| table.span.clone());
        table.finish();
        document.listens("[kafka]", address, &span);
        Some(Self {
            brokers: brokers?,
            listen: address,
            advertised,
            peers,
            max_connections,
            max_connections_per_client,
            schema_registry,
            zero_lag_at_brokers,
            ignore_host_acls,
            clients,
            memory,
            tls,
            server_tls,
            user,
            views,
        })
    }

    /// Returns whether both use TLS and logins in the same places. A reload changes credentials, but turns nothing on or off.
    pub(crate) fn is_secured_like(&self, other: &Self) -> bool {
        let shape = |config: &Self| {
            (
                config.tls.is_some(),
                config.user.is_some(),
                config.server_tls.as_ref().map(|tls| tls.identity.is_some()),
            )
        };
        shape(self) == shape(other)
    }
}

fn brokers(table: &mut Reader<'_, '_>) -> Option<Vec<String>> {
    let brokers = table.parsed_list::<String>("brokers", "addresses such as \"k1:9092\"");
    let brokers = table.required("brokers", "[\"k1:9092\", \"k2:9092\"]", brokers)?;
    let remedy = "give hosts with ports, such as \"k1:9092\"";
    if brokers.value.is_empty() {
        table.error(&brokers.span, "`brokers` is empty", remedy);
    }
    for Located { value: broker, span } in &brokers.value {
        if broker.contains("://") {
            table.error(span, format!("the broker `{broker}` begins with a protocol"), remedy);
        } else if let Err(error) = broker.parse::<Address>() {
            table.error(span, format!("`{broker}` is not a valid broker address: {error}"), remedy);
        }
    }
    Some(brokers.value.into_iter().map(|broker| broker.value).collect())
}

fn schema_registry(table: &mut Reader<'_, '_>) -> Option<SecretUrl> {
    Some(table.parsed("schema_registry", "a URL such as \"http://registry:8081\"")?.value)
}

fn views(table: &mut Reader<'_, '_>) -> Vec<ViewConfig> {
    let views: Vec<Located<ViewConfig>> =
        table.tables("view", "[[kafka.view]]").into_iter().filter_map(view).collect();
    for (index, view) in views.iter().enumerate() {
        if views[..index].iter().any(|other| other.value.topic == view.value.topic) {
            let message = format!("two views are named `{}`", view.value.topic);
            table.error(&view.span, message, "give each view a `topic` of its own");
        }
        if views.iter().any(|other| other.value.topic == view.value.source) {
            let message = format!("the `source` of view `{}` is a view", view.value.topic);
            table.error(
                &view.span,
                message,
                "name the topic with the records, and combine both `where` with &&",
            );
        }
    }
    views.into_iter().map(|view| view.value).collect()
}

fn user(table: &mut Reader<'_, '_>) -> Option<User> {
    let mut table = table.table_in("kafka.", "sasl")?;
    let mechanism = table.word("mechanism", &MECHANISMS);
    let mechanism = table.required("mechanism", "\"scram-sha-512\"", mechanism);
    let user = table.text("user");
    let user = table.required("user", "\"smartswitch\"", user);
    let password_file = file(&mut table, "password_file", "\"/etc/smartswitch/kafka.password\"");
    if let Some(path) = password_file.clone() {
        table.probe("password_file", move || crate::access::read_password(&path));
    }
    table.finish_with(|_| {
        Some(User { mechanism: mechanism?.value, user: user?.value, password_file: password_file? })
    })
}

fn view(mut table: Reader<'_, '_>) -> Option<Located<ViewConfig>> {
    let name = topic(&mut table, "topic", "\"clicks.errors\"");
    let source = topic(&mut table, "source", "\"clicks\"");
    let (text, module) = (table.text("where"), table.file("wasm"));
    let span = table.span.clone();
    let shows = match (text, module) {
        (Some(text), None) => {
            if let Err(error) = Predicate::compile(&text.value) {
                let message = format!("`where` is not a valid predicate: {error}");
                match error {
                    // A wrong call stops only its own view.
                    NoPredicate::Call(_) => {
                        table.probe("where", move || Err::<(), _>(format!("{message}; correct the call")))
                    }
                    NoPredicate::TooLarge(_) => {
                        table.error(&text.span, message, "simplify it, for example with `exists` or `all` in place of `map`, or give the view a module in `wasm`")
                    }
                    _ => table.error(&text.span, message, "give an expression such as 'value.status >= 500'"),
                }
            }
            Some(Shows::Where(text.value))
        }
        (None, Some(module)) => Some(Shows::Module(module.value)),
        (None, None) if table.has("where") || table.has("wasm") => None,
        _ => {
            let remedy = "give `where = 'value.status >= 500'`, or `wasm` with the path of a module";
            table.error(&span, "a view has either a predicate or a module", remedy);
            None
        }
    };
    let options = options(&mut table);
    table.finish_with(|table| {
        let value = ViewConfig { topic: name?, source: source?, shows: shows?, options };
        if table.has("wasm") {
            let probed = value.clone();
            table.probe("wasm", move || probed.open());
        }
        Some(Located { value, span })
    })
}

fn options(table: &mut Reader<'_, '_>) -> Options {
    let on_error = table.word("on_error", &ON_ERROR).map(|word| word.value).unwrap_or_default();
    let tombstones = table.boolean("tombstones").map(|passes| passes.value);
    let context = table.text("schema_context");
    if let Some(context) = &context
        && (!context.value.starts_with('.') || context.value.contains(':'))
    {
        table.error(
            &context.span,
            "`schema_context` is not a valid context name",
            "give a name such as \".team\"",
        );
    }
    let options = Options { on_error, tombstones, schema_context: context.map(|context| context.value) };
    if table.has("wasm") && (on_error == OnError::Pass || options.schema_context.is_some()) {
        let message = "`on_error = \"pass\"` and `schema_context` apply only to `where`";
        table.error(&table.span, message, "remove them: the module sees all records that can be read");
    }
    options
}

fn topic(table: &mut Reader<'_, '_>, key: &'static str, example: &str) -> Option<String> {
    let name = table.text(key);
    let name = table.required(key, example, name)?;
    topic_name(table, name)
}

/// Returns the name of a topic, if Kafka allows it.
pub(crate) fn topic_name(table: &Reader<'_, '_>, name: Located<String>) -> Option<String> {
    let fits = (1..=249).contains(&name.value.len())
        && name.value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if !fits {
        let remedy = "give 1 to 249 letters, digits, `.`, `_` or `-`";
        table.error(&name.span, format!("`{}` is not a valid topic name", name.value), remedy);
    }
    fits.then_some(name.value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(text: &str) -> Vec<String> {
        let document = Document::parse("node.toml", text);
        Config::read(&document);
        let problems = document.finish().into_iter();
        problems.map(|problem| format!("{}: {}", problem.line, problem.message)).collect()
    }

    #[test]
    fn check_refuses_brokers_that_are_no_addresses() {
        for (brokers, problem) in [
            ("", Some("is empty")),
            ("'k1:9092', 'k2'", Some("the port is missing")),
            ("'PLAINTEXT://k1:9092'", Some("begins with a protocol")),
            ("'k1:9092,k2:9092'", Some("the host is not a valid name")),
            ("'k_1:9092', '[fd00::1]:9092'", None),
        ] {
            let text = format!("[kafka]\nbrokers = [{brokers}]\n");
            let document = Document::parse("node.toml", &text);
            Config::read(&document);
            let found = document.finish().pop().map(|problem| problem.message);
            assert_eq!(
                found.map(|found| found.contains(problem.unwrap())),
                problem.map(|_| true),
                "{brokers}"
            );
        }
    }

    #[test]
    fn mistakes_are_reported() {
        let head = "[kafka]\nbrokers = [\"k1:9092\"]\n";
        let view = |topic, source, text| {
            format!("[[kafka.view]]\ntopic = \"{topic}\"\nsource = \"{source}\"\nwhere = '{text}'\n")
        };
        assert_eq!(problems(&(head.to_owned() + &view("a", "b", "value.x"))), [""; 0]);
        assert_eq!(
            problems(&(head.to_owned() + &view("a b", "b", "true"))),
            ["4: `a b` is not a valid topic name"]
        );
        let twice = head.to_owned() + &view("a", "b", "true") + &view("a", "a", "true");
        assert_eq!(problems(&twice), ["7: two views are named `a`", "7: the `source` of view `a` is a view"]);
        let unknown = problems(&(head.to_owned() + &view("a", "b", "status > 1")));
        assert_eq!(
            unknown,
            [
                "6: `where` is not a valid predicate: `status` is not known; there are `value`, `key`, `headers`, `timestamp`, `partition` and `offset`"
            ]
        );
        let misspelled = head.to_owned() + &view("a", "b", "key.startWith(value)");
        let document = Document::parse("node.toml", &misspelled);
        Config::read(&document);
        document.check_machine();
        assert_eq!(
            document.finish()[0].message,
            "`where` is not a valid predicate: there is no function `startWith`"
        );
        let tls = "[kafka.server_tls]\nca = \"/ca\"\ncertificate = \"/c\"\nkey = \"/k\"\n";
        let certificate = "1: brokers would authenticate all clients as the node, because of the `certificate` in [kafka.server_tls]";
        assert_eq!(problems(&(head.to_owned() + tls)), [certificate]);
    }
}
