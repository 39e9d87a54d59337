//! Pins a prefetched file on this node's disk.

use std::time::{Duration, Instant};

use axum::http::{HeaderMap, Uri};
use fabric_content::Object;
use fabric_store::{Pin, PinError};
use naming::Name;
use node_part::BoxError;

use crate::{ContentPart, http, origin};

/// How long the last chunks and the record of a file may take to reach the disk.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The pause between two looks at them.
const POLL: Duration = Duration::from_millis(5);

/// A file whose pins hold until it is dropped.
pub(super) struct Reserved {
    object: Object,
    /// The prefixes of the records by which readers find the object.
    records: Vec<Name>,
    pins: Vec<Pin>,
}

impl ContentPart {
    /// Pins the current version of a file for as long as the result lives. `None` if the node has no record of it yet.
    pub(super) async fn reserve(&self, uri: &Uri, headers: &HeaderMap) -> Result<Option<Reserved>, BoxError> {
        let (object, records) = match self.frontend.web_request_with(&uri.to_string(), headers.clone()) {
            Some(request) => {
                let Some(stored) = self.web.stored(&request).await else { return Ok(None) };
                stored
            }
            None => {
                let name = http::name(uri.path())?;
                let thing = self.files.find(name.as_name()).await.map_err(|failure| failure.text)?;
                (origin::object(name.as_name(), thing.file.ok_or("it is a folder")?)?, Vec::new())
            }
        };
        let mut pins = vec![self.store.pin(object.name.clone(), object.length).await?];
        for prefix in &records {
            pins.push(self.store.pin(prefix.clone(), 0).await?);
        }
        Ok(Some(Reserved { object, records, pins }))
    }

    /// Pins a file that has just been read, once all of it is on the disk.
    pub(super) async fn pin(&self, uri: &Uri, headers: &HeaderMap, time: Duration) -> Result<(), BoxError> {
        let mut deadline = Instant::now() + TIMEOUT;
        let pause = async |deadline| {
            tokio::time::sleep(POLL).await;
            (Instant::now() < deadline).then_some(()).ok_or("a part of it is not on the disk; try again")
        };
        let Reserved { object, records, pins } = loop {
            match self.reserve(uri, headers).await? {
                Some(reserved) => break reserved,
                None => pause(deadline).await?,
            }
        };
        let mut names =
            (0..object.chunks()).map(|index| object.chunk(index)).collect::<Result<Vec<_>, _>>()?;
        for prefix in records {
            names.extend(self.store.names_below(prefix.as_name()).await.ok_or(PinError::Unavailable)?);
        }
        for name in names {
            while !self.store.persist(&name).await {
                pause(deadline).await?;
            }
            deadline = Instant::now() + TIMEOUT;
        }
        for pin in pins {
            self.store.keep_pin(pin, time).await?;
        }
        Ok(())
    }
}
