//! Reads schemas from a registry with Confluent's HTTP interface, once for each id.

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::{Client, Url};
use serde::Deserialize;
use stream::schema::{Reference, Schema, Schemas};
use tokio::time::sleep;

use crate::BoxError;
use crate::cluster::lock;

/// How long the registry may take for an answer.
const ANSWER: Duration = Duration::from_secs(10);
/// How long a replica of the registry may take to learn of a new schema.
const REPLICATION: Duration = Duration::from_secs(1);
/// Bytes of an answer, and schemas that one schema refers to, at most.
const MAX_ANSWER: usize = 8 << 20;
const MAX_REFERENCES: usize = 256;
/// The registry's code for an id that it does not know. The status 404 alone may mean a wrong URL.
const NO_SUCH_SCHEMA: u32 = 40403;

pub(crate) struct Registry {
    url: Url,
    client: Client,
    schemas: Mutex<Arc<Schemas>>,
    /// Held while schemas are loaded, so that partitions do not ask for the same one.
    loading: tokio::sync::Mutex<()>,
}

/// A schema as the registry sends it.
#[derive(Deserialize)]
struct Entry {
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
    pub(crate) fn open(url: Url) -> Result<Self, BoxError> {
        let client = Client::builder().timeout(ANSWER).build()?;
        Ok(Self { url, client, schemas: Mutex::default(), loading: tokio::sync::Mutex::default() })
    }

    /// Returns the schemas that are loaded.
    pub(crate) fn schemas(&self) -> Arc<Schemas> {
        Arc::clone(&lock(&self.schemas))
    }

    /// Loads the schemas that are not loaded yet, and returns all. Asks twice for an unknown id, because views leave out its records.
    pub(crate) async fn load(&self, ids: BTreeSet<u32>) -> Result<Arc<Schemas>, BoxError> {
        let schemas = self.try_load(&ids, false).await?;
        if ids.iter().all(|id| schemas.contains_key(id)) {
            return Ok(schemas);
        }
        sleep(REPLICATION).await;
        self.try_load(&ids, true).await
    }

    async fn try_load(&self, ids: &BTreeSet<u32>, is_last_try: bool) -> Result<Arc<Schemas>, BoxError> {
        let _loading = self.loading.lock().await;
        for &id in ids {
            if !self.schemas().contains_key(&id) {
                let schema = self
                    .schema(id)
                    .await
                    .map_err(|error| format!("cannot load schema {id} from `schema_registry`: {error}"))?;
                if schema.is_some() || is_last_try {
                    Arc::make_mut(&mut lock(&self.schemas)).insert(id, schema.map(Arc::new));
                }
            }
        }
        Ok(self.schemas())
    }

    /// Forgets the ids that the registry did not know. They may be imported later.
    pub(crate) fn forget_unknown(&self) {
        if let Ok(_loading) = self.loading.try_lock() {
            Arc::make_mut(&mut lock(&self.schemas)).retain(|_, schema| schema.is_some());
        }
    }

    async fn schema(&self, id: u32) -> Result<Option<Schema>, BoxError> {
        // The ids of a registry are positive numbers of Java.
        let Ok(id) = i32::try_from(id) else { return Ok(None) };
        let Some(entry) = self.entry(&["schemas", "ids", &id.to_string()]).await? else { return Ok(None) };
        let (mut links, mut seen, mut references) =
            (entry.references.unwrap_or_default(), HashSet::new(), Vec::new());
        while let Some(Link { name, subject, version }) = links.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            if seen.len() > MAX_REFERENCES {
                return Err(format!("it refers to more than {MAX_REFERENCES} schemas").into());
            }
            let linked = self.entry(&["subjects", &subject, "versions", &version.to_string()]).await?;
            let linked = linked.ok_or_else(|| format!("it refers to `{subject}`, which is missing"))?;
            links.extend(linked.references.unwrap_or_default());
            references.push(Reference { name, text: linked.schema });
        }
        Ok(Some(Schema::compile(entry.kind.as_deref().unwrap_or("AVRO"), &entry.schema, &references)?))
    }

    async fn entry(&self, path: &[&str]) -> Result<Option<Entry>, BoxError> {
        let mut url = self.url.clone();
        url.path_segments_mut().map_err(|()| "the URL has no path")?.pop_if_empty().extend(path);
        // Old records may refer to versions that were deleted since.
        url.set_query(Some("deleted=true"));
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

/// Returns the innermost cause, such as "connection refused". It does not have the URL, which may have a password.
fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}
