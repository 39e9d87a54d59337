//! The time from the kill of a leader until clients write again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cluster_tests::fleet::PATIENCE;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use crate::Failure;
use crate::load::{Load, Task};
use crate::system::System;

/// The pause after a request that failed.
pub(crate) const RETRY: Duration = Duration::from_millis(10);

/// The times until writes were acknowledged that began after a kill.
pub(crate) struct Outage {
    pub(crate) first_client: Duration,
    pub(crate) all_clients: Duration,
}

/// Kills the leader so many times while all clients write, and starts it again each time.
pub(crate) async fn run<S: System>(
    system: &mut S,
    clients: Vec<S::Client>,
    load: &Load,
    kills: usize,
) -> Result<Vec<Outage>, Failure> {
    let (sender, mut writes) = unbounded_channel();
    let mut writers = JoinSet::new();
    for (number, client) in clients.into_iter().enumerate() {
        let (load, sender) = (load.clone(), sender.clone());
        writers.spawn(async move {
            while !sender.is_closed() {
                let began = Instant::now();
                match load.ask(&client, Task::Publish(1)).await {
                    Ok(_) => _ = sender.send((number, began, Instant::now())),
                    Err(_) => sleep(RETRY).await,
                }
            }
        });
    }
    let mut resumed = async |since: Instant| {
        let (mut seen, mut times) = (BTreeSet::new(), Vec::new());
        while seen.len() < writers.len() {
            let write = timeout_at((since + PATIENCE).into(), writes.recv()).await.ok().flatten();
            let (number, began, ended) = write.ok_or("some clients cannot write")?;
            times.extend((began >= since && seen.insert(number)).then(|| ended - since));
        }
        Ok::<_, Failure>(Outage { first_client: times[0], all_clients: times[times.len() - 1] })
    };
    let mut outages = Vec::new();
    for _ in 0..kills {
        resumed(Instant::now()).await?;
        let leader = system.leader().await?;
        let killed = Instant::now();
        system.kill(leader);
        outages.push(resumed(killed).await?);
        system.start(leader)?;
    }
    Ok(outages)
}
