//! Writes purges and missed pins to the fleet's [`JobLog`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use fabric_content::job_log::{JobLog, LogFull, MissedPin, Purge};
use naming::{NodeId, Rack};
use naming_directory_part::{Record, RecordError};
use node_budget::unix_time;
use node_part::BoxError;
use prost::Message as _;
use tokio::sync::Mutex;

use super::Jobs;
use super::order::FileRequest;

/// The key of the log's record.
const KEY: &str = "jobs";
/// Maximum time for which a write is repeated because other nodes write too.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(15);
/// After a failure, pins are not logged for this long. Otherwise each file of a job would wait for the directory.
const PIN_BACKOFF: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct LogWriter {
    /// Keeps this node's writes from conflicting with each other.
    turn: Mutex<()>,
    /// The time and the text of the last failure to log a pin.
    pin_failure: Mutex<Option<(Instant, String)>>,
}

/// Returns the log among a node's records.
pub(super) fn read(records: &BTreeMap<String, Record>) -> Result<JobLog, &'static str> {
    parse(records.get(KEY))
}

fn parse(record: Option<&Record>) -> Result<JobLog, &'static str> {
    JobLog::parse(record.map_or(&[][..], |record| &record.value))
        .ok_or("the fleet's log of purges is unreadable; upgrade this node")
}

pub(super) fn now_s() -> u64 {
    unix_time(SystemTime::now()).as_secs()
}

impl Jobs {
    /// Appends a purge to the fleet's log. Each node that the purge is for executes it when it reads that entry.
    pub(super) async fn log_purge(&self, purge: Purge) -> Result<(), String> {
        self.update_log(|log| log.append(purge.clone())).await.map_err(|error| error.to_string())
    }

    /// Appends a pin to the fleet's log, so that the `nodes` that did not receive it execute it later. Also removes the pending pins of
    /// nodes that are no longer in `known`.
    pub(super) async fn log_pin(
        &self,
        file: &FileRequest,
        pin_s: u64,
        nodes: Vec<u64>,
        known: &BTreeMap<NodeId, Rack>,
    ) -> Result<(), String> {
        let mut names = file.headers.lines().filter_map(|line| Some(line.split_once(':')?.0));
        if file.path.contains('?') || names.any(|name| !name.eq_ignore_ascii_case("accept")) {
            return Err("the request may have credentials, which are never stored".to_owned());
        }
        let mut failure = self.log_writer.pin_failure.lock().await;
        if let Some((_, text)) = failure.as_ref().filter(|(at, _)| at.elapsed() < PIN_BACKOFF) {
            return Err(text.clone());
        }
        let now_s = now_s();
        let (path, headers) = (file.path.clone(), file.headers.clone());
        let pin =
            MissedPin { id: fastrand::u64(..), path, nodes, until_s: now_s.saturating_add(pin_s), headers };
        let is_known = |node| NodeId::new(node).is_some_and(|node| known.contains_key(&node));
        let add = |log: &mut JobLog| {
            log.remove_pins(|pin, node| pin.until_s <= now_s || !is_known(node));
            log.add_pin(pin.clone())
        };
        let outcome = self.update_log(add).await.map_err(|error| error.to_string());
        *failure = outcome.clone().err().map(|text| (Instant::now(), text));
        outcome
    }

    /// Changes the log with a compare-and-set.
    pub(super) async fn update_log(
        &self,
        change: impl Fn(&mut JobLog) -> Result<(), LogFull>,
    ) -> Result<(), BoxError> {
        let records = self.outside.log.as_deref().ok_or("this node has no directory")?;
        let began = tokio::time::Instant::now();
        let turn = tokio::time::timeout(CONFLICT_TIMEOUT, self.log_writer.turn.lock()).await;
        let _turn = turn.map_err(|_| "earlier purges still wait for the directory")?;
        loop {
            let record = records.get(KEY).await?;
            let mut log = parse(record.as_ref())?;
            change(&mut log)?;
            match records
                .put(KEY, record.map_or(0, |record| record.version), log.encode_to_vec().into())
                .await
            {
                Err(RecordError::Conflict) if began.elapsed() < CONFLICT_TIMEOUT => {}
                outcome => return Ok(outcome.map(drop)?),
            }
            tokio::time::sleep(records.backoff(began)).await;
        }
    }
}
