//! A closed loop: each client asks again as soon as it has its answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use naming::space::hdfs_chunk;
use naming::{Digest, Version};
use naming_directory_client::client::Copy;
use tokio::task::JoinSet;

use crate::Failure;
use crate::system::Client;

/// Names of a batch. etcd takes no more in one transaction by default.
pub(crate) const BATCH: u64 = 128;
const WARM_UP: Duration = Duration::from_millis(500);

/// The request that each client repeats.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    /// Publishes so many new names.
    Publish(u64),
    /// Asks for a known name, and checks the answer.
    Resolve,
}

/// The names in a directory. Clones count together.
#[derive(Clone)]
pub(crate) struct Load {
    /// Names that were published before the measurements.
    known: u64,
    next: Arc<AtomicU64>,
}

impl Load {
    /// Publishes the first names.
    pub(crate) async fn fill(clients: &[impl Client], known: u64) -> Result<Self, Failure> {
        let mut tasks = JoinSet::new();
        for (client, first) in clients.iter().cloned().zip(0..) {
            let indices = (first..known).step_by(clients.len());
            tasks.spawn(async move {
                for index in indices {
                    client.publish(vec![copy(index)]).await?;
                }
                Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect::<Result<(), Failure>>()?;
        Ok(Self { known, next: Arc::new(known.into()) })
    }

    /// Returns the names that all clients together publish or resolve in a second.
    pub(crate) async fn run(
        &self,
        clients: impl Iterator<Item = &impl Client>,
        task: Task,
        time: Duration,
    ) -> Result<f64, Failure> {
        let start = Instant::now() + WARM_UP;
        let repeat = |load: Self, client| async move {
            let mut names = 0;
            while Instant::now() < start + time {
                let done = load.ask(&client, task).await?;
                names += if (start..start + time).contains(&Instant::now()) { done } else { 0 };
            }
            Ok(names)
        };
        let tasks: JoinSet<_> = clients.map(|client| repeat(self.clone(), client.clone())).collect();
        Ok(tasks.join_all().await.into_iter().sum::<Result<u64, Failure>>()? as f64 / time.as_secs_f64())
    }

    /// Sends one request. Returns the number of its names.
    pub(crate) async fn ask(&self, client: &impl Client, task: Task) -> Result<u64, Failure> {
        match task {
            Task::Publish(names) => {
                let first = self.next.fetch_add(names, Ordering::Relaxed);
                client.publish((first..first + names).map(copy).collect()).await.map(|()| names)
            }
            Task::Resolve => {
                let Copy { name, digest, .. } = copy(fastrand::u64(..self.known));
                match client.resolve(&name).await? {
                    Some(answer) if answer == digest => Ok(1),
                    other => Err(format!("{name} is {other:?}, and was {digest}").into()),
                }
            }
        }
    }
}

/// Returns a chunk of an HDFS block, such as `/hdfs/c1/BP-1/1073741824/v=1001/seg=0`.
fn copy(index: u64) -> Copy {
    let (block, chunk) = (index / 64, index % 64);
    let name =
        hdfs_chunk("c1", "BP-1", (1 << 30) + block, Version(1001 + block), chunk).expect("a short name");
    Copy { name, digest: Digest::of(&index.to_le_bytes()), length: 1 << 20 }
}
