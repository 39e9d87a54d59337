//! An origin that other nodes have.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_content::{OriginAt, OriginError, Peers as _, chunk};
use futures_util::future::BoxFuture;
use naming::{Name, NameRef};
use prost::Message as _;

use super::origin::FileTree;
use crate::peer::neighbours::{Holder, Neighbours};
use crate::peer::wire::{Failure, File, Kind, ORIGINS, Question, Read, Thing, read_answer};

/// How long a node may take for an answer. It may have to ask a slow server.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long a node may take before the next one with the same origin is asked as well.
const PATIENCE: Duration = Duration::from_secs(2);

pub(crate) struct Remote {
    pub(crate) neighbours: Arc<Neighbours>,
    /// `/files/ORIGIN`
    pub(crate) name: Name,
    /// Nodes that have the origin, the nearest first.
    pub(crate) nodes: Vec<Holder>,
}

impl Remote {
    /// Asks one node after the other until one answers.
    async fn ask(&self, path: NameRef<'_>, read: Option<Read>) -> Result<Bytes, Failure> {
        let name = path.components().try_fold(self.name.clone(), |name, part| name.as_name().child(part));
        let name = name.map_err(Failure::gone)?;
        let question = |trace| Question { name: Bytes::copy_from_slice(name.as_bytes()), read, trace };
        let mut failure = Failure::unavailable(match self.neighbours.is_waiting() {
            true => "this node does not know other nodes yet; try again in a moment",
            false => "the node with this origin is down",
        });
        for (index, holder) in self.nodes.iter().enumerate() {
            let is_last = index + 1 == self.nodes.len();
            let within = if is_last { TIMEOUT } else { PATIENCE };
            let answer = loop {
                let answer = match read {
                    Some(_) => self.neighbours.download(holder.node, &ORIGINS, question, within).await,
                    None => self.neighbours.call(holder.node, &ORIGINS, question, within).await,
                };
                if answer.is_ok() || !is_last || !self.neighbours.awaits_upgrade(holder.node).await {
                    break answer;
                }
            };
            match answer {
                Ok(answer) => match read_answer(answer) {
                    Err(why) if why.kind() == Kind::Unavailable => failure = why,
                    answer => return answer,
                },
                Err(error) => failure = Failure::unavailable(format!("its node does not answer: {error}")),
            }
        }
        Err(failure)
    }
}

impl FileTree for Remote {
    fn find<'a>(&'a self, path: NameRef<'a>) -> BoxFuture<'a, Result<Thing, Failure>> {
        Box::pin(async move {
            let answer = self.ask(path, None).await?;
            Thing::decode(answer).map_err(Failure::unavailable)
        })
    }

    fn read<'a>(
        &'a self,
        path: NameRef<'a>,
        file: File,
        chunk: u64,
    ) -> BoxFuture<'a, Result<Bytes, OriginError>> {
        Box::pin(async move {
            let bytes = self.ask(path, Some(Read { file, chunk })).await?;
            // A wrong chunk would be kept, and published.
            if chunk::data(&bytes).is_none_or(|data| data.len() != chunk::len_of(file.length, chunk)) {
                return Err(OriginError::Unavailable(
                    "the node with the origin sent a damaged chunk".to_owned(),
                ));
            }
            Ok(bytes)
        })
    }

    fn round_trip(&self) -> Duration {
        self.nodes.first().map_or(Duration::ZERO, |holder| self.neighbours.round_trip(holder.node))
    }

    fn at(&self) -> OriginAt {
        self.nodes.first().map_or(OriginAt::Outside(None), |holder| OriginAt::Node(holder.node))
    }
}
