//! Answers queries from the state of a shard.

use naming::{Name, NameRef};
use naming_directory::catalog::{Catalog, Event, records};
use naming_directory_transport::wire::{
    self, Cursor, Failure, FailureKind, Table, event_to, position_to, request, response,
};

/// The limit for names or events in an answer.
const MAX_ITEMS: usize = 4096;
/// The length of names and values at which a page of a listing ends.
const PAGE_BYTES: usize = 1 << 20;

/// Answers a query from the current state.
pub(super) fn answer(state: &Catalog, query: &request::Body) -> response::Body {
    let answer = match query {
        request::Body::Resolve(resolve) => self::resolve(state, resolve),
        request::Body::List(list) => self::list(state, list),
        _ => Err(Failure::new(FailureKind::Refused, "the request is not a query")),
    };
    answer.unwrap_or_else(response::Body::Failure)
}

fn resolve(state: &Catalog, resolve: &wire::Resolve) -> Result<response::Body, Failure> {
    if resolve.names.len() > MAX_ITEMS {
        let text = format!("{} names exceed the limit of {MAX_ITEMS} in a request", resolve.names.len());
        return Err(Failure::new(FailureKind::Refused, text));
    }
    let resolutions: Result<_, Failure> =
        resolve.names.iter().map(|name| Ok(resolution(state, own_name(state, name)?))).collect();
    Ok(response::Body::Resolved(wire::Resolved {
        resolutions: resolutions?,
        position: position_to(state.position()),
    }))
}

fn resolution(state: &Catalog, name: NameRef<'_>) -> wire::Resolution {
    wire::Resolution {
        known_version: state.known_version(name).unwrap_or(0),
        copies: state.copies(name).map(|copies| wire::Copies {
            digest: copies.digest.as_bytes().to_vec().into(),
            length: copies.length,
            holders: copies.holders.iter().map(|node| node.get()).collect(),
        }),
    }
}

fn list(state: &Catalog, list: &wire::List) -> Result<response::Body, Failure> {
    let prefix = name_of(&list.prefix)?;
    let (first, after) = match &list.cursor {
        Some(cursor) => (cursor.table(), Some(name_of(&cursor.name)?)),
        None => (Table::Nodes, None),
    };
    let mut page = Page {
        events: Vec::new(),
        bytes: 0,
        limit: (list.limit as usize).clamp(1, MAX_ITEMS),
        with_down_nodes: list.with_down_nodes,
    };
    let tables =
        [Table::Nodes, Table::Copies, Table::Records].into_iter().skip_while(|table| *table != first);
    let next = tables.into_iter().find_map(|table| {
        let full = page.fill(state, table, prefix, after.filter(|_| table == first));
        full.map(|name| Cursor { table: table.into(), name: name.as_bytes().to_vec().into() })
    });
    let range = state.range();
    Ok(response::Body::Listing(wire::Listing {
        events: page.events,
        next,
        position: position_to(state.position()),
        from: range.from().as_bytes().to_vec().into(),
        until: range.until().map(|until| until.as_bytes().to_vec().into()),
    }))
}

struct Page {
    events: Vec<naming_directory::proto::Event>,
    bytes: usize,
    limit: usize,
    with_down_nodes: bool,
}

impl Page {
    /// Adds the names of a table under `prefix` and behind `after`. Returns the last name if the page is
    /// full.
    fn fill(
        &mut self,
        state: &Catalog,
        table: Table,
        prefix: NameRef<'_>,
        after: Option<NameRef<'_>>,
    ) -> Option<Name> {
        match table {
            Table::Nodes => {
                let behind = |up: &Event| {
                    up.name.as_name().starts_with(prefix)
                        && after.is_none_or(|after| after < up.name.as_name())
                };
                let with_down_nodes = self.with_down_nodes;
                let nodes = state.nodes().map(|node| (node.up(), node.down(state.time())));
                let listed = nodes.filter(|(up, down)| behind(up) && (with_down_nodes || down.is_none()));
                self.take(listed.map(|(up, down)| (up.name.clone(), [up].into_iter().chain(down))))
            }
            Table::Records if prefix != records::name().as_name() => None,
            Table::Records => {
                let records = state.records(after.map(NameRef::to_name).as_ref());
                self.take(records.map(|(cursor, event)| (cursor, [event])))
            }
            Table::Copies => {
                let names = state.names_with_copies(prefix, after);
                self.take(names.map(|(name, copies)| (name.clone(), copies.events(name))))
            }
        }
    }

    fn take(&mut self, items: impl Iterator<Item = (Name, impl IntoIterator<Item = Event>)>) -> Option<Name> {
        for (name, events) in items {
            for event in events.into_iter().map(|event| event_to(&event)) {
                self.bytes += prost::Message::encoded_len(&event);
                self.events.push(event);
            }
            if self.events.len() >= self.limit || self.bytes >= PAGE_BYTES {
                return Some(name);
            }
        }
        None
    }
}

/// Checks that the shard contains a name. Otherwise the shard was split, and the client does not know yet.
pub(super) fn own_name<'a>(state: &Catalog, bytes: &'a [u8]) -> Result<NameRef<'a>, Failure> {
    let name = name_of(bytes)?;
    let other = || Failure::new(FailureKind::WrongShard, format!("{name} belongs to another shard"));
    state.range().contains(name).then_some(name).ok_or_else(other)
}

fn name_of(bytes: &[u8]) -> Result<NameRef<'_>, Failure> {
    NameRef::from_bytes(bytes).map_err(|error| Failure::new(FailureKind::Refused, error))
}
