//! Reads from the metrics of a node what it has done.

use std::time::{Duration, Instant};

use reqwest::Client;
use tokio::time::sleep;

use super::Failure;
use super::racks::Rack;
use crate::demo::TIMEOUT;

/// Workers publish their counters this often.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The metrics of a node at two times.
pub(super) struct Counters<'a> {
    client: &'a Client,
    rack: &'a Rack,
    before: String,
    after: String,
}

impl<'a> Counters<'a> {
    /// Begins to count at the node of `rack`.
    pub(super) async fn start(client: &'a Client, rack: &'a Rack) -> Result<Self, Failure> {
        let before = fetch(client, rack).await?;
        Ok(Self { client, rack, after: before.clone(), before })
    }

    /// Reads the metrics until `is_complete` holds. `subject` names the packets that the node has to count.
    pub(super) async fn wait(
        &mut self,
        subject: &str,
        is_complete: impl Fn(&Self) -> bool,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            self.after = fetch(self.client, self.rack).await?;
            if is_complete(self) {
                return Ok(());
            }
        }
        Err(format!("{} has not counted {subject}", self.rack.node.name).into())
    }

    /// Returns by how much `smartswitch_NAME_total` has grown.
    pub(super) fn growth(&self, name: &str) -> u64 {
        self.labelled_growth(name, "")
    }

    /// Like [`Self::growth`], but only for the series with a label such as `from="origin"`.
    pub(super) fn labelled_growth(&self, name: &str, label: &str) -> u64 {
        sum(&self.after, name, label).saturating_sub(sum(&self.before, name, label))
    }
}

async fn fetch(client: &Client, rack: &Rack) -> Result<String, String> {
    let request = async {
        client.get(format!("{}/metrics", rack.admin())).send().await?.error_for_status()?.text().await
    };
    request.await.map_err(|error| format!("cannot read the counters of {}: {error}", rack.node.name))
}

fn sum(metrics: &str, name: &str, label: &str) -> u64 {
    let name = format!("smartswitch_{name}_total");
    let series = metrics.lines().filter(|line| line.starts_with(&name) && line.contains(label));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}
