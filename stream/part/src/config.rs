//! `[kafka]` and `[[kafka.view]]`.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use naming::Digest;
use node_part::config::values::{file, listen, loopback, networks, server_tls, size, tls};
use node_part::config::{Document, Located, Reader};
use node_part::tls::{ServerTls, Tls};
use stream::Predicate;
use stream::batch::{Filtered, filter, transform};
use stream::login::Mechanism;
use stream::predicate::NoPredicate;
use stream_operator::{Failure, Operator};

use crate::BoxError;

/// Begins the text of a view that has a module.
pub(crate) const MODULE: &str = "wasm:";
const MECHANISMS: [(&str, Mechanism); 3] = [
    ("plain", Mechanism::Plain),
    ("scram-sha-256", Mechanism::ScramSha256),
    ("scram-sha-512", Mechanism::ScramSha512),
];

/// `[kafka]`
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses of some brokers, `host:port`.
    pub brokers: Vec<String>,
    /// Address for clients. Broker N has the port that is N + 1 higher.
    pub listen: SocketAddr,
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
}

/// Which records a view shows.
#[derive(Clone, Debug)]
enum Shows {
    /// Those for which a predicate is true.
    Where(String),
    /// Those that a module returns.
    Module(PathBuf),
}

/// A view that consumers can read.
pub(crate) struct View {
    /// The topic that consumers subscribe to.
    pub(crate) topic: String,
    /// The topic with the records.
    pub(crate) source: String,
    /// What other nodes know the rule by: a predicate, or the digest of a module.
    pub(crate) text: String,
    pub(crate) rule: Rule,
    /// Differs from that of views with another text, and is not 0.
    pub(crate) id: u64,
}

/// What decides which records a view shows.
pub(crate) enum Rule {
    Predicate(Predicate),
    Operator(Operator),
}

impl Rule {
    pub(crate) fn predicate(text: &str) -> Result<Self, NoPredicate> {
        Predicate::compile(text).map(Self::Predicate)
    }

    /// Returns the batches with only the records that the view shows.
    ///
    /// # Errors
    /// If the module fails.
    pub(crate) fn apply(&self, data: &[u8]) -> Result<Filtered, Failure> {
        match self {
            Self::Predicate(predicate) => Ok(filter(data, &predicate.matcher())),
            Self::Operator(operator) => {
                let mut run = operator.start();
                transform(data, |records| run.select(records))
            }
        }
    }
}

impl ViewConfig {
    /// Loads the module, if there is one.
    ///
    /// # Errors
    /// If it cannot be used.
    pub(crate) fn open(&self) -> Result<Arc<View>, BoxError> {
        let (text, rule) = match &self.shows {
            Shows::Where(text) => (text.clone(), Rule::predicate(text)?),
            Shows::Module(path) => {
                let failed = |error: BoxError| {
                    format!(
                        "the module of view `{}`, {}, cannot be used: {error}",
                        self.topic,
                        path.display()
                    )
                };
                let module = std::fs::read(path).map_err(|error| failed(error.into()))?;
                let operator = Operator::load(&module).map_err(|error| failed(error.into()))?;
                (format!("{MODULE}{}", Digest::of(&module)), Rule::Operator(operator))
            }
        };
        Ok(Arc::new(View::new(self.topic.clone(), self.source.clone(), text, rule)))
    }
}

impl View {
    pub(crate) fn new(topic: String, source: String, text: String, rule: Rule) -> Self {
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        Self { topic, source, rule, id: hasher.finish().max(1), text }
    }
}

impl Config {
    /// Reads `[kafka]`; `None` without it.
    pub fn read(document: &Document<'_>) -> Option<Self> {
        let mut table = document.table("kafka")?;
        let mut address = SocketAddr::from(([127, 0, 0, 1], 9092));
        let place = listen(&mut table, &mut address);
        let clients = networks(&mut table, "clients").map_or_else(loopback, |clients| clients.value);
        let memory =
            size(&mut table, "memory", 16 << 20..=u64::MAX).map_or(256 << 20, |memory| memory.value.0);
        let brokers = table.parsed_list::<String>("brokers", "addresses such as \"k1:9092\"");
        let brokers = table.required("brokers", "[\"k1:9092\", \"k2:9092\"]", brokers);
        let tls = tls(&mut table, "kafka.");
        let server_tls = server_tls(&mut table, "kafka.");
        let user = user(&mut table);
        if server_tls.as_ref().is_some_and(|tls| tls.identity.is_some()) && !table.has("sasl") {
            let message =
                "brokers would take all clients for the node, by the `certificate` in [kafka.server_tls]";
            let remedy = "use a SASL_SSL listener of the brokers and add [kafka.sasl], or remove `certificate` and `key`";
            table.error(&table.span, message, remedy);
        }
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
        let span = place.unwrap_or_else(|| table.span.clone());
        table.finish();
        document.listens("[kafka]", address, &span);
        let brokers = brokers?.value.into_iter().map(|broker| broker.value).collect();
        let views = views.into_iter().map(|view| view.value).collect();
        Some(Self { brokers, listen: address, clients, memory, tls, server_tls, user, views })
    }
}

fn user(table: &mut Reader<'_, '_>) -> Option<User> {
    let mut table = table.table_in("kafka.", "sasl")?;
    let mechanism = table.word("mechanism", &MECHANISMS);
    let mechanism = table.required("mechanism", "\"scram-sha-512\"", mechanism);
    let user = table.text("user");
    let user = table.required("user", "\"smartswitch\"", user);
    let password_file = file(&mut table, "password_file", "\"/etc/smartswitch/kafka.password\"");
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
                let message = format!("`where` is no predicate: {error}");
                table.error(&text.span, message, "give an expression such as 'value.status >= 500'");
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
    table.finish_with(|table| {
        let value = ViewConfig { topic: name?, source: source?, shows: shows? };
        if table.has("wasm") {
            let probed = value.clone();
            table.probe("wasm", move || probed.open());
        }
        Some(Located { value, span })
    })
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
        table.error(&name.span, format!("`{}` is no name of a topic", name.value), remedy);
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
    fn mistakes_are_reported() {
        let head = "[kafka]\nbrokers = [\"k1:9092\"]\n";
        let view = |topic, source, text| {
            format!("[[kafka.view]]\ntopic = \"{topic}\"\nsource = \"{source}\"\nwhere = '{text}'\n")
        };
        assert_eq!(problems(&(head.to_owned() + &view("a", "b", "value.x"))), [""; 0]);
        assert_eq!(
            problems(&(head.to_owned() + &view("a b", "b", "true"))),
            ["4: `a b` is no name of a topic"]
        );
        let twice = head.to_owned() + &view("a", "b", "true") + &view("a", "a", "true");
        assert_eq!(problems(&twice), ["7: two views are named `a`", "7: the `source` of view `a` is a view"]);
        let unknown = problems(&(head.to_owned() + &view("a", "b", "status > 1")));
        assert_eq!(
            unknown,
            ["6: `where` is no predicate: `status` is not known; there are `value` and `key`"]
        );
        let tls = "[kafka.server_tls]\nca = \"/ca\"\ncertificate = \"/c\"\nkey = \"/k\"\n";
        let certificate =
            "1: brokers would take all clients for the node, by the `certificate` in [kafka.server_tls]";
        assert_eq!(problems(&(head.to_owned() + tls)), [certificate]);
    }
}
