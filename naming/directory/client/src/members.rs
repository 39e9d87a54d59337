//! Changes the members and the leader of a shard.
//!
//! Every call can be repeated: steps that are already done are skipped. So an interrupted caller starts
//! again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use naming::{Name, NameRef, NodeId};
use naming_directory_transport::identity::Conflict;
use naming_directory_transport::wire::member_change::Kind;
use naming_directory_transport::wire::{self, request, response};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::client::{Role, Target, error_of};
use crate::{Client, Error, ShardId};

/// The number of nodes that are asked at the same time.
const AT_ONCE: usize = 64;
/// The pause between two checks of a change's progress.
const LOOK: Duration = Duration::from_millis(50);
/// How long a removed node gets to see its removal. After that it keeps its replica, which does no harm.
const RETIRING: Duration = Duration::from_secs(2);

/// The members of a shard.
pub struct Members<'a> {
    client: &'a Client,
    shard: ShardId,
}

impl Client {
    /// The members of the shard that contains `name`.
    ///
    /// # Errors
    /// If no server knows the shard.
    pub async fn members_of(&self, name: NameRef<'_>) -> Result<Members<'_>, Error> {
        let deadline = Instant::now() + self.0.settings.timeout;
        Ok(Members { client: self, shard: self.shard(Target::Name(name), deadline).await?.id })
    }

    /// The members of a shard.
    pub fn members(&self, shard: ShardId) -> Members<'_> {
        Members { client: self, shard }
    }

    /// Returns all shards, as their leaders report them.
    ///
    /// # Errors
    /// If a shard has no leader.
    pub async fn all_shards(&self) -> Result<Vec<ShardId>, Error> {
        let (mut shards, mut from) = (Vec::new(), Some(Name::root()));
        while let Some(name) = from {
            let members = self.members_of(name.as_name()).await?;
            let shard = members.status().await?;
            shards.push(members.shard());
            from = shard.until.as_ref().and_then(|until| Some(NameRef::from_bytes(until).ok()?.to_name()));
        }
        Ok(shards)
    }

    /// The descriptions of those nodes that answer.
    pub async fn describe_all(&self, nodes: BTreeSet<NodeId>) -> Vec<(NodeId, wire::Description)> {
        let (mut nodes, mut tasks, mut answers) = (nodes.into_iter(), JoinSet::new(), Vec::new());
        loop {
            for node in nodes.by_ref().take(AT_ONCE - tasks.len()) {
                let client = self.clone();
                tasks.spawn(async move { Some((node, client.describe(node).await?)) });
            }
            let Some(answer) = tasks.join_next().await else { return answers };
            answers.extend(answer.ok().flatten());
        }
    }

    /// Asks these nodes, and all members that any answer names. Returns the answers and the silent nodes.
    pub async fn describe_with_members(
        &self,
        mut nodes: BTreeSet<NodeId>,
    ) -> (BTreeMap<NodeId, wire::Description>, BTreeSet<NodeId>) {
        let (mut answers, mut asked) = (BTreeMap::new(), BTreeSet::new());
        while !nodes.is_empty() {
            asked.extend(nodes.iter().copied());
            answers.extend(self.describe_all(nodes).await);
            let members = answers.values().flat_map(|answer| &answer.shards).flat_map(wire::Shard::members);
            nodes = members.filter(|member| !asked.contains(member)).collect();
        }
        asked.retain(|node| !answers.contains_key(node));
        (answers, asked)
    }

    /// The status of a server and its replicas. `None` if the server does not answer.
    async fn describe(&self, server: NodeId) -> Option<wire::Description> {
        match self.call(server, ShardId(0), request::Body::Describe(wire::Describe::default())).await? {
            response::Body::Description(description) => Some(description),
            _ => None,
        }
    }
}

impl Members<'_> {
    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The status of the shard as its leader reports it.
    ///
    /// # Errors
    /// If there is no leader.
    pub async fn status(&self) -> Result<wire::Shard, Error> {
        let deadline = Instant::now() + self.client.0.settings.timeout;
        loop {
            let known = self.client.shard(Target::Shard(self.shard), deadline).await?;
            for node in known.leader.into_iter().chain(known.members.iter().copied()) {
                let shards = self.client.describe(node).await.unwrap_or_default().shards;
                if let Some(shard) =
                    shards.into_iter().find(|shard| shard.shard == self.shard.0 && shard.leads)
                {
                    self.client.shards().learn(&shard);
                    return Ok(shard);
                }
            }
            // The leader may be a new member, which the client does not know yet.
            self.client.refresh_in_background();
            if Instant::now() > deadline {
                let (members, waited) = (known.members.clone(), self.client.0.settings.timeout);
                let last = "no member is the leader".to_owned();
                return Err(Error::NoQuorum { shard: self.shard, members, waited, last });
            }
            sleep(LOOK).await;
        }
    }

    /// Makes `new` a voter, in place of `old` if given. The node is a learner first, until it has caught up.
    /// The swap is one step, so the number of voters never drops.
    ///
    /// # Errors
    /// If the node does not catch up within `patience`, or if the directory refuses the change or does not
    /// answer.
    pub async fn replace(&self, old: Option<NodeId>, new: NodeId, patience: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + patience;
        loop {
            let shard = self.status().await?;
            let votes = |node: NodeId| shard.voters.contains(&node.get());
            let gone = |node: NodeId| !votes(node) && !shard.learners.contains(&node.get());
            if shard.outgoing.is_empty() && votes(new) && old.is_none_or(gone) {
                self.retire_removed(old).await;
                return Ok(());
            }
            let learns = shard.learners.contains(&new.get());
            if !votes(new) && !learns {
                self.check_stranger(&shard, new).await?;
            }
            let tried = match old.filter(|old| !gone(*old)) {
                // A leader cannot remove itself.
                Some(old) if shard.leader == old.get() => self.hand_over(&shard, old).await,
                _ if !shard.outgoing.is_empty() => Ok(()),
                _ if !votes(new) && !learns => self.change(&[(Kind::AddLearner, new)]).await,
                Some(old) if votes(new) => self.change(&[(Kind::Remove, old)]).await,
                Some(old) => self.change(&[(Kind::AddVoter, new), (Kind::Remove, old)]).await,
                None => self.change(&[(Kind::AddVoter, new)]).await,
            };
            // The new member may be behind, or another change may be in progress. Both pass.
            if Instant::now() > deadline {
                let text = format!("node {new} has not become a member of shard {}", self.shard);
                return Err(tried.err().unwrap_or(Error::Rejected(text)));
            }
            sleep(LOOK).await;
        }
    }

    /// A node with a directory of its own has a different log and cannot join this group.
    async fn check_stranger(&self, shard: &wire::Shard, new: NodeId) -> Result<(), Error> {
        let stranger = || {
            Error::Rejected(format!(
                "node {new} has a directory of its own: stop it, delete only `directory` in its data folder, and start it so that it \
                 waits to be added (with [[fabric.peer]], and not among the founders)"
            ))
        };
        // A node that does not answer cannot become a member either.
        let description = self.client.describe(new).await.unwrap_or_default();
        if matches!(self.client.0.fence.conflict(), Some(Conflict::Rival { node, .. }) if node == new) {
            return Err(stranger());
        }
        if !description.can_read(shard) {
            return Err(Error::Rejected(format!(
                "node {new} does not answer, or its release cannot read version {} of shard {}: start or upgrade it",
                shard.version, self.shard
            )));
        }
        let theirs = description.shards;
        let known = |node: &u64| shard.voters.contains(node) || shard.learners.contains(node);
        let other = |theirs: &wire::Shard| {
            theirs.shard == shard.shard && !theirs.voters.is_empty() && !theirs.voters.iter().any(known)
        };
        if theirs.iter().any(other) {
            return Err(stranger());
        }
        Ok(())
    }

    /// Removes a member. The node then deletes its replica, if it can be reached.
    ///
    /// # Errors
    /// If the directory refuses the change or does not answer.
    pub async fn remove(&self, node: NodeId, patience: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + patience;
        loop {
            let shard = self.status().await?;
            if !shard.members().any(|member| member == node) {
                self.retire_removed(Some(node)).await;
                return Ok(());
            }
            let tried = match () {
                () if shard.leader == node.get() => self.hand_over(&shard, node).await,
                () if !shard.outgoing.is_empty() => Ok(()),
                () => self.change(&[(Kind::Remove, node)]).await,
            };
            if Instant::now() > deadline {
                let text = format!("node {node} is still a member of shard {}", self.shard);
                return Err(tried.err().unwrap_or(Error::Rejected(text)));
            }
            sleep(LOOK).await;
        }
    }

    /// Makes a voter the leader.
    ///
    /// # Errors
    /// If the node is not a voter, or if the directory does not answer.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), Error> {
        self.ask(request::Body::TransferLeader(wire::TransferLeader { to: to.get() })).await
    }

    /// Makes the voter with the longest log the leader.
    async fn hand_over(&self, shard: &wire::Shard, from: NodeId) -> Result<(), Error> {
        let voters = shard.progress.iter().filter(|progress| shard.voters.contains(&progress.node));
        let best = voters.filter(|progress| progress.active).max_by_key(|progress| progress.matched);
        match best.and_then(|progress| NodeId::new(progress.node)) {
            Some(best) => self.transfer_leader(best).await,
            None => Err(Error::Rejected(format!(
                "node {from} leads shard {}, and no other voter can take over: add a voter first",
                self.shard
            ))),
        }
    }

    async fn change(&self, changes: &[(Kind, NodeId)]) -> Result<(), Error> {
        self.request_change(wire::ChangeMembers::new(&BTreeSet::new(), changes)).await
    }

    /// Sends a change of members to the leader.
    pub(crate) async fn request_change(&self, change: wire::ChangeMembers) -> Result<(), Error> {
        self.ask(request::Body::ChangeMembers(change)).await
    }

    async fn ask(&self, body: request::Body) -> Result<(), Error> {
        let asked = self.client.ask(Target::Shard(self.shard), Role::Leader, || body.clone()).await?;
        match asked.body {
            response::Body::Done(_) => Ok(()),
            other => Err(error_of(other)),
        }
    }

    /// Tells a former member to delete its replica. `through` is the entry that removed the node, or 0 if it
    /// is not known.
    ///
    /// # Errors
    /// If the node refuses, because it is a member as far as it knows.
    pub(crate) async fn retire(&self, node: NodeId, through: u64) -> Result<(), Error> {
        match self.client.call(node, self.shard, request::Body::Retire(wire::Retire { through })).await {
            Some(response::Body::Failure(failure)) => Err(Error::Rejected(failure.text)),
            _ => Ok(()),
        }
    }

    /// Tells a node that was just removed to delete its replica. The node refuses if it has not seen the
    /// removal yet.
    async fn retire_removed(&self, node: Option<NodeId>) {
        let Some(node) = node else { return };
        let deadline = Instant::now() + RETIRING;
        while self.retire(node, 0).await.is_err() && Instant::now() < deadline {
            sleep(LOOK).await;
        }
    }
}
