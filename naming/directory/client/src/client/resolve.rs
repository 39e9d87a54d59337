//! Resolves and lists names.

use std::collections::BTreeMap;

use naming::{Name, NameRef, NodeId};
use naming_directory::Position;
use naming_directory::catalog::{Copies, Event};
use naming_directory_transport::wire::{
    self, Cursor, FailureKind, Freshness, Malformed, digest_of, event_of, position_of, request, response,
};
use tokio::time::Instant;

use super::{Client, Role, Target, bytes_of, error_of};
use crate::{Error, ShardId};

/// The limit for the number of names in one request.
const MAX_NAMES: usize = 4096;
/// The number of events in a page of a listing.
pub(crate) const PAGE: u32 = 4096;

impl Client {
    /// Returns the copies of each name, in the order of the names.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub async fn resolve(
        &self,
        names: &[NameRef<'_>],
        freshness: Freshness,
    ) -> Result<Vec<Option<Copies>>, Error> {
        let deadline = Instant::now() + self.0.settings.timeout;
        let mut all = vec![None; names.len()];
        let mut left: Vec<usize> = (0..names.len()).collect();
        while let Some(first) = left.first() {
            let places = self.of_one_shard(names, &left, names[*first], deadline).await?;
            let resolved = self.resolve_at(names, &places, freshness, deadline).await?;
            if let Some(resolved) = resolved {
                for (place, resolution) in places.iter().zip(resolved) {
                    all[*place] = resolution.copies.map(copies_of).transpose()?;
                }
                left.retain(|place| places.binary_search(place).is_err());
            }
        }
        Ok(all)
    }

    /// Selects the names at `left` that are in the same shard as `first`, up to the limit of a request.
    async fn of_one_shard(
        &self,
        names: &[NameRef<'_>],
        left: &[usize],
        first: NameRef<'_>,
        deadline: Instant,
    ) -> Result<Vec<usize>, Error> {
        let shard = self.shard(Target::Name(first), deadline).await?.id;
        let shards = self.shards();
        let same = |place: &&usize| shards.find(names[**place]).is_some_and(|other| other.id == shard);
        Ok(left.iter().filter(same).take(MAX_NAMES).copied().collect())
    }

    /// Resolves names of one shard. Returns `None` if the shard was split.
    async fn resolve_at(
        &self,
        names: &[NameRef<'_>],
        places: &[usize],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<Vec<wire::Resolution>>, Error> {
        let resolve = wire::Resolve {
            names: places.iter().map(|place| bytes_of(names[*place])).collect(),
            freshness: freshness.into(),
        };
        let Some(first) = places.first() else { return Ok(None) };
        let body = || request::Body::Resolve(resolve.clone());
        let asked = self.ask(Target::Name(names[*first]), Role::Any, body).await?;
        match asked.body {
            response::Body::Resolved(resolved) if resolved.resolutions.len() == places.len() => {
                Ok(Some(resolved.resolutions))
            }
            response::Body::Failure(failure)
                if failure.kind() == FailureKind::WrongShard && self.pause_before_retry(deadline).await =>
            {
                Ok(None)
            }
            other => Err(error_of(other)),
        }
    }

    /// Lists everything under `prefix`, as events. Also returns the log position of each shard at that
    /// moment.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub async fn list(
        &self,
        prefix: NameRef<'_>,
        freshness: Freshness,
    ) -> Result<(Vec<Event>, BTreeMap<ShardId, Position>), Error> {
        let (mut events, mut places) = (Vec::new(), BTreeMap::new());
        let mut from = Some(prefix.to_name());
        while let Some(name) = from {
            let listed = self.list_shard(prefix, name.as_name(), freshness, false).await?;
            events.extend(listed.events);
            places.insert(listed.shard, listed.position);
            from = listed.until.filter(|until| until.as_name().starts_with(prefix));
        }
        Ok((events, places))
    }

    /// Lists all registered nodes. A node whose lease has expired has two events: `NodeUp`, and then `NodeDown`.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub async fn registrations(&self, freshness: Freshness) -> Result<Vec<Event>, Error> {
        // No split divides the nodes.
        let prefix = naming::space::nodes();
        Ok(self.list_shard(prefix.as_name(), prefix.as_name(), freshness, true).await?.events)
    }

    /// Lists the part of a prefix that is in the shard of `name`.
    pub(crate) async fn list_shard(
        &self,
        prefix: NameRef<'_>,
        name: NameRef<'_>,
        freshness: Freshness,
        with_down_nodes: bool,
    ) -> Result<ListedShard, Error> {
        let deadline = Instant::now() + self.0.settings.timeout;
        'anew: loop {
            let mut listed: Option<ListedShard> = None;
            let mut cursor = None::<Cursor>;
            loop {
                let list = wire::List {
                    prefix: bytes_of(prefix),
                    freshness: freshness.into(),
                    cursor: cursor.clone(),
                    limit: PAGE,
                    with_down_nodes,
                };
                let (shard, listing) = self.page(name, list).await?;
                let until = listing.until.as_ref().map(|until| name_of(until)).transpose()?;
                let covers = name_of(&listing.from)?.as_name() <= name
                    && until.as_ref().is_none_or(|until| name < until.as_name());
                let same = listed.as_ref().is_none_or(|listed| listed.shard == shard);
                if !(covers && same) {
                    // The shard was split.
                    self.follow_split();
                    if self.pause_before_retry(deadline).await {
                        continue 'anew;
                    }
                    return Err(Malformed("a listing from a shard with other names").into());
                }
                // Each page is from a later moment. A watch from the first position delivers the changes in
                // between.
                let position = position_of(listing.position);
                let listed = listed.get_or_insert_with(|| ListedShard {
                    shard,
                    position,
                    until: None,
                    events: Vec::new(),
                });
                for event in listing.events {
                    listed.events.push(event_of(event)?);
                }
                listed.until = until;
                let Some(next) = listing.next else {
                    listed.cut();
                    return Ok(std::mem::take(listed));
                };
                if cursor.as_ref().is_some_and(|before| !is_behind(&next, before)) {
                    return Err(Malformed("a listing without progress").into());
                }
                cursor = Some(next);
            }
        }
    }

    async fn page(&self, name: NameRef<'_>, list: wire::List) -> Result<(ShardId, wire::Listing), Error> {
        let asked = self.ask(Target::Name(name), Role::Any, || request::Body::List(list.clone())).await?;
        match asked.body {
            response::Body::Listing(listing) => Ok((asked.shard, listing)),
            other => Err(error_of(other)),
        }
    }
}

/// The listing of one shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListedShard {
    pub(crate) shard: ShardId,
    /// The log position of the first page.
    pub(crate) position: Position,
    /// The first name behind the shard.
    pub(crate) until: Option<Name>,
    pub(crate) events: Vec<Event>,
}

impl ListedShard {
    /// Removes names that a split has moved to another shard since the first page.
    fn cut(&mut self) {
        if let Some(until) = &self.until {
            self.events.retain(|event| event.name < *until);
        }
    }
}

/// Whether a page ends behind the last one. Otherwise the listing would never end.
fn is_behind(cursor: &Cursor, before: &Cursor) -> bool {
    let place = |cursor: &Cursor| Some((cursor.table, name_of(&cursor.name).ok()?));
    place(cursor).is_some_and(|place_of| Some(place_of) > place(before))
}

fn name_of(bytes: &[u8]) -> Result<Name, Error> {
    let name = NameRef::from_bytes(bytes).map_err(|_| Malformed("invalid name of a shard"))?;
    Ok(name.to_name())
}

fn copies_of(message: wire::Copies) -> Result<Copies, Malformed> {
    let holders = message.holders.into_iter().filter_map(NodeId::new).collect();
    Ok(Copies { digest: digest_of(&message.digest)?, length: message.length, holders })
}
