//! Reads schemas from a registry with Confluent's HTTP interface, once for each topic and id.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use node_part::cause::root_cause;
use node_part::secret_url::SecretUrl;
use parking_lot::Mutex;
use reqwest::Client;
use serde::Deserialize;
use stream::schema::{Id, Reference, Schema, Schemas};
use tokio::time::sleep;

use crate::BoxError;

/// How long the registry may take for an answer.
const ANSWER: Duration = Duration::from_secs(10);
/// How long a replica of the registry may take to learn of a new schema.
const REPLICATION: Duration = Duration::from_secs(1);
/// Bytes of an answer, and schemas that one schema refers to, at most.
const MAX_ANSWER: usize = 8 << 20;
const MAX_REFERENCES: usize = 256;
/// Topics whose schemas are cached, at most.
const MAX_SCOPES: usize = 4096;
/// The registry's code for an id that it does not know. The status 404 alone may mean a wrong URL.
const NO_SUCH_SCHEMA: u32 = 40403;

pub(crate) struct Registry {
    url: SecretUrl,
    client: Client,
    schemas: Mutex<HashMap<Scope, Arc<Schemas>>>,
    /// Held while schemas are loaded, so that partitions do not ask for the same one.
    loading: tokio::sync::Mutex<()>,
}

/// The records within which an id stands for one schema. Each context of a registry numbers its schemas anew.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Scope {
    pub(crate) topic: String,
    /// Without one, the registry looks for the context in which the topic's subject has the id.
    pub(crate) context: Option<String>,
}

/// A schema as the registry sends it.
#[derive(Deserialize)]
struct Entry {
    subject: Option<String>,
    schema: String,
    /// Avro if it is missing.
    #[serde(rename = "schemaType")]
    kind: Option<String>,
    references: Option<Vec<Link>>,
}

#[derive(Deserialize)]
struct Link {
    name: String,
    subject: String,
    version: i32,
}

#[derive(Deserialize)]
struct Refusal {
    error_code: u32,
}

impl Registry {
    pub(crate) fn open(url: SecretUrl) -> Result<Self, BoxError> {
        let client = Client::builder().timeout(ANSWER).build()?;
        Ok(Self { url, client, schemas: Mutex::default(), loading: tokio::sync::Mutex::default() })
    }

    /// Returns the schemas that are loaded.
    pub(crate) fn schemas(&self, scope: &Scope) -> Arc<Schemas> {
        self.schemas.lock().get(scope).cloned().unwrap_or_default()
    }

    /// Loads the schemas that are not loaded yet, and returns all. Asks twice for an unknown id, because views leave out its records.
    pub(crate) async fn load(&self, scope: &Scope, ids: BTreeSet<Id>) -> Result<Arc<Schemas>, BoxError> {
        let schemas = self.try_load(scope, &ids, false).await?;
        if ids.iter().all(|id| schemas.contains_key(id)) {
            return Ok(schemas);
        }
        sleep(REPLICATION).await;
        self.try_load(scope, &ids, true).await
    }

    async fn try_load(
        &self,
        scope: &Scope,
        ids: &BTreeSet<Id>,
        is_last_try: bool,
    ) -> Result<Arc<Schemas>, BoxError> {
        let _loading = self.loading.lock().await;
        for &id in ids {
            if !self.schemas(scope).contains_key(&id) {
                let schema = self
                    .schema(scope, id, is_last_try)
                    .await
                    .map_err(|error| format!("cannot load schema {id} from `schema_registry`: {error}"))?;
                if schema.is_some() || is_last_try {
                    let mut scopes = self.schemas.lock();
                    if scopes.len() >= MAX_SCOPES {
                        scopes.retain(|other, _| other == scope);
                    }
                    Arc::make_mut(scopes.entry(scope.clone()).or_default()).insert(id, schema.map(Arc::new));
                }
            }
        }
        Ok(self.schemas(scope))
    }

    /// Forgets the ids that the registry did not know. They may be imported later.
    pub(crate) fn forget_unknown(&self) {
        if let Ok(_loading) = self.loading.try_lock() {
            for schemas in self.schemas.lock().values_mut() {
                Arc::make_mut(schemas).retain(|_, schema| schema.is_some());
            }
        }
    }

    async fn schema(
        &self,
        Scope { topic, context }: &Scope,
        id: Id,
        is_last_try: bool,
    ) -> Result<Option<Schema>, BoxError> {
        // These are the subjects that Confluent's deserializers name by default.
        let subject = |side| Some(qualified(context.as_deref(), &format!("{topic}-{side}")));
        let (kind, subject) = match id {
            // The ids of a registry are positive numbers of Java.
            Id::Key(number) | Id::Value(number) if i32::try_from(number).is_err() => return Ok(None),
            Id::Key(_) => ("ids", subject("key")),
            Id::Value(_) => ("ids", subject("value")),
            Id::Guid(_) => ("guids", None),
        };
        let path = ["schemas", kind, &id.to_string()];
        let mut entry = self.entry(&path, subject.as_deref()).await?;
        if entry.is_none() && is_last_try && subject.is_some() && context.is_none() {
            // Producers may name their subjects in another way.
            entry = self.entry(&path, None).await?;
        }
        let Some(entry) = entry else { return Ok(None) };
        let told = entry.subject.as_deref().and_then(|subject| subject.strip_prefix(':')?.split_once(':'));
        let context = told.map(|(context, _)| context).or(context.as_deref());
        let (mut links, mut seen, mut references) =
            (entry.references.unwrap_or_default(), HashSet::new(), Vec::new());
        while let Some(Link { name, subject, version }) = links.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            if seen.len() > MAX_REFERENCES {
                return Err(format!("it refers to more than {MAX_REFERENCES} schemas").into());
            }
            let subject = qualified(context, &subject);
            let linked = self.entry(&["subjects", &subject, "versions", &version.to_string()], None).await?;
            let linked = linked.ok_or_else(|| format!("it refers to `{subject}`, which is missing"))?;
            links.extend(linked.references.unwrap_or_default());
            references.push(Reference { name, text: linked.schema });
        }
        Ok(Some(Schema::compile(entry.kind.as_deref().unwrap_or("AVRO"), &entry.schema, &references)?))
    }

    async fn entry(&self, path: &[&str], subject: Option<&str>) -> Result<Option<Entry>, BoxError> {
        let mut url = self.url.expose().clone();
        url.path_segments_mut().map_err(|()| "the URL has no path")?.pop_if_empty().extend(path);
        // Old records may refer to versions that were deleted since.
        url.set_query(Some("deleted=true"));
        url.query_pairs_mut().extend_pairs(subject.map(|subject| ("subject", subject)));
        let mut response = self.client.get(url).send().await.map_err(cause)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(cause)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_ANSWER {
                return Err(format!("the answer is longer than {MAX_ANSWER} bytes").into());
            }
        }
        if response.status().is_success() {
            return Ok(Some(serde_json::from_slice(&body)?));
        }
        match serde_json::from_slice(&body) {
            Ok(Refusal { error_code: NO_SUCH_SCHEMA }) => Ok(None),
            _ => Err(format!("the registry answers {}", response.status()).into()),
        }
    }
}

/// Returns a subject with a context in front, as in `:.team:orders-value`, unless it has one.
fn qualified(context: Option<&str>, subject: &str) -> String {
    match context {
        Some(context) if !subject.starts_with(":.") => format!(":{context}:{subject}"),
        _ => subject.to_owned(),
    }
}

/// Returns the innermost cause, such as "connection refused". It does not have the URL, which may have a password.
fn cause(error: reqwest::Error) -> String {
    root_cause(&error.without_url()).to_string()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use serde_json::json;

    use super::*;

    /// Returns why a schema cannot be loaded from a registry that answers its nth request with `answer(n)`.
    async fn failure(answer: fn(usize) -> String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for (index, client) in listener.incoming().enumerate() {
                let mut client = client.unwrap();
                BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
                let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}", answer(index));
                _ = client.write_all(response.as_bytes());
            }
        });
        node_part::tls::install_provider();
        let registry = Registry::open(url.parse().unwrap()).unwrap();
        let scope = Scope { topic: "clicks".into(), context: None };
        registry.load(&scope, [Id::Value(1)].into()).await.err().unwrap().to_string()
    }

    #[tokio::test]
    async fn a_long_answer_and_endless_references_are_refused() {
        let long = failure(|_| " ".repeat(MAX_ANSWER + 1)).await;
        assert!(long.contains("longer than 8388608 bytes"), "{long}");
        let endless = failure(|index| {
            let link = json!({ "name": index.to_string(), "subject": "next", "version": 1 });
            json!({ "schema": "{}", "references": [link] }).to_string()
        })
        .await;
        assert!(endless.contains("more than 256 schemas"), "{endless}");
    }
}
