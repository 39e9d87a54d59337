//! The configuration file as a whole: the sections of the node itself, and those of its parts.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use node_part::config::values::{hosts, identity, listen, loopback, networks};
use node_part::config::{Document, File, Problem, Reader, Severity, quote};
use node_part::node::Node;
use node_part::sampling::TracedKeys;
use node_part::secret_url::SecretUrl;
use node_part::tls::Tls;

use crate::admin::rights::Token;
use crate::telemetry::Filter;
use crate::{certificates, memory, parts};

/// Configuration of a node that is started without a file: memcached on the loopback interface, and a directory of its own.
const DEFAULT: &str = "[embedded]\n[directory]\n";

/// The sections of the node itself.
#[derive(Clone, Debug)]
pub struct Config {
    /// Name, id, rack and data folder of the node.
    pub node: Node,
    /// The admin server.
    pub admin: Admin,
    /// The log and traces.
    pub telemetry: Telemetry,
}

impl Config {
    /// Reads all sections, those of the parts too. The result can be used only if the document has no errors.
    pub fn read(document: &Document<'_>) -> Self {
        let node = Node::read(document);
        let admin = admin(document);
        let telemetry = document.table("telemetry").map(telemetry).unwrap_or_default();
        let kinds = parts::all();
        kinds.iter().for_each(|kind| drop(kind.read(document)));
        let sections: Vec<&str> = kinds.iter().flat_map(|kind| kind.about().main_sections).copied().collect();
        if !sections.iter().any(|section| document.has(section)) {
            let remedy = format!(
                "add one of the sections {}; `smartswitch help config` explains them",
                sections.join(", ")
            );
            document.error(&(0..0), "the node would serve nothing", remedy);
        }
        Self { node, admin, telemetry }
    }
}

/// Returns the problems of a configuration's text. With an error among them, no node starts.
pub fn check_text(file: &File) -> Vec<Problem> {
    let document = file.document();
    Config::read(&document);
    document.finish()
}

/// Returns all problems of a configuration on this machine, for the start and a reload.
pub fn check(file: &File) -> Vec<Problem> {
    checked_document(file).finish()
}

/// Like [`check`], but adds the warnings that take long to find. For `smartswitch check`.
pub fn inspect(file: &File) -> Vec<Problem> {
    let document = checked_document(file);
    parts::all().iter().for_each(|kind| kind.inspect(&document));
    document.finish()
}

fn checked_document(file: &File) -> Document<'_> {
    let document = file.document();
    Config::read(&document);
    memory::check(&document);
    document.check_machine();
    certificates::check(&document);
    document
}

/// Returns whether one of `problems` is an error.
pub fn has_errors(problems: &[Problem]) -> bool {
    problems.iter().any(|problem| problem.severity == Severity::Error)
}

/// `[admin]`
#[derive(Clone, Debug)]
pub struct Admin {
    /// Address of the admin server.
    pub listen: SocketAddr,
    /// Networks that may connect.
    pub allow: Vec<IpNet>,
    /// Names that requests may call the node by, besides `localhost` and the host's own name.
    pub hosts: Vec<String>,
    /// File with the token that allows changes.
    pub token_file: Option<PathBuf>,
    /// TLS to clients.
    pub tls: Option<Tls>,
}

impl Default for Admin {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 9311)),
            allow: loopback(),
            hosts: Vec::new(),
            token_file: None,
            tls: None,
        }
    }
}

fn admin(document: &Document<'_>) -> Admin {
    let (mut admin, mut place) = (Admin::default(), None);
    if let Some(mut table) = document.table("admin") {
        place = listen(&mut table, &mut admin.listen);
        if let Some(allow) = networks(&mut table, "allow") {
            admin.allow = allow.value;
        }
        admin.hosts = hosts(&mut table, "hosts");
        admin.token_file = table.file("token_file").map(|path| path.value);
        if let Some(path) = admin.token_file.clone() {
            table.probe("token_file", move || Token::read(&path));
        }
        admin.tls = table.table_in("admin.", "tls").and_then(|table| identity(table, "admin.", None));
        table.finish();
    }
    document.listens("[admin]", admin.listen, &place.unwrap_or_default());
    admin
}

/// `[telemetry]`
#[derive(Clone, Debug, Default)]
pub struct Telemetry {
    /// What is logged.
    pub log: Filter,
    /// OpenTelemetry collector that gets traces by OTLP over HTTP, such as `http://127.0.0.1:4318`.
    pub otlp: Option<SecretUrl>,
    /// Share of requests over kernel sockets that are traced, 0 to 1. `None` leaves it to the environment and the default.
    pub sample: Option<f64>,
    /// How traces name keys.
    pub keys: TracedKeys,
}

fn telemetry(mut table: Reader<'_, '_>) -> Telemetry {
    let log =
        table.parsed::<Filter>("log", "a level such as \"debug\", or filters such as \"info,node=debug\"");
    let collector = "`http://HOST:4318`: OTLP over HTTP, to a collector nearby";
    let otlp = table.parsed::<SecretUrl>("otlp", collector);
    if let Some(otlp) = &otlp
        && otlp.value.expose().scheme() != "http"
    {
        let message = format!("`{}` is not a valid collector address", otlp.value);
        table.error(&otlp.span, message, format!("give {collector}"));
    }
    let sample = table.float("sample", 0.0);
    if let Some(sample) = sample.as_ref().filter(|sample| sample.value > 1.0) {
        let message = format!("a `sample` of {} is greater than 1", sample.value);
        table.error(&sample.span, message, "give a fraction from 0 to 1, such as 0.001");
    }
    let keys = table.word("keys", &[("hash", TracedKeys::Hash), ("plain", TracedKeys::Plain)]);
    table.finish();
    let sample = sample.map(|sample| sample.value);
    Telemetry {
        log: log.map(|log| log.value).unwrap_or_default(),
        otlp: otlp.map(|otlp| otlp.value),
        sample,
        keys: keys.map_or(TracedKeys::default(), |word| word.value),
    }
}

/// Returns the configuration of a node that is started without a file. `serve` is a folder with files for HTTP.
///
/// # Errors
/// If the folder has no name, as `/` has none.
pub fn default_file(serve: Option<&Path>) -> Result<File, String> {
    let mut text = DEFAULT.to_owned();
    if let Some(folder) = serve {
        let failed = |error| format!("cannot serve {}: {error}", folder.display());
        let path = folder.canonicalize().map_err(failed)?;
        let name = path.file_name().ok_or("the root folder has no name: serve a folder in it")?;
        let [name, path] =
            [name, path.as_os_str()].map(|text| quote(&text.to_string_lossy().into_owned().into()));
        text += &format!("[content]\n[[origin]]\nname = {name}\npath = {path}\n");
    }
    Ok(File::new("the default configuration", &text))
}

#[cfg(test)]
mod tests;
