//! The issuer's address as a record of the directory, by which nodes find an issuer that has moved.

use std::sync::Arc;
use std::time::Duration;

use naming::HostPort;
use naming_directory_part::{Directory, RecordError};

const KEY: &str = "issuer";
/// The pause between two attempts to publish.
const PAUSE: Duration = Duration::from_secs(2);

/// Returns the address that an issuer has published last.
pub(super) fn issuer(directory: &Directory) -> Option<HostPort> {
    str::from_utf8(&directory.records().watch().borrow().get(KEY)?.value).ok()?.parse().ok()
}

/// Writes this issuer's address to the directory, only once after each start. Otherwise two issuers would keep overwriting the record.
///
/// After the first record, voters cannot return to a release without records. So an issuer that has not moved waits for another record.
pub(super) async fn publish(directory: Arc<Directory>, address: HostPort, has_moved: bool) {
    _ = directory.records().watch().wait_for(|records| has_moved || !records.is_empty()).await;
    while let Err(error) = write(&directory, address.to_string()).await {
        tracing::debug!(%error, "the issuer's address is not published yet");
        tokio::time::sleep(PAUSE).await;
    }
}

async fn write(directory: &Directory, address: String) -> Result<(), RecordError> {
    let records = directory.records();
    match records.get(KEY).await? {
        Some(old) if old.value == address => Ok(()),
        old => records.put(KEY, old.map_or(0, |old| old.version), address.into()).await.map(drop),
    }
}
