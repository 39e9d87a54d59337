//! `stats`, `lru_crawler metadump` and `cache_memlimit`: every server is asked, and the client gets one reply.
//!
//! | request | reply of several servers |
//! |---|---|
//! | `stats`, `stats items`, `stats slabs`, `stats sizes`, `stats detail dump` | their numbers added up (see `listing`) |
//! | `stats settings` | the first server's settings |
//! | `stats reset`, `stats detail on`, `stats detail off`, `cache_memlimit` | `OK` or `RESET`, if all servers succeed |
//! | `stats conns`, `stats cachedump`, `lru_crawler metadump`, `lru_crawler mgdump` | the lines of all servers, and one end marker |
//! | anything else | the numbers added up, or else the first server's reply |
//!
//! If there is only one server, its reply is passed on unchanged.
//!
//! Some of these replies have no reliable end: dumped keys may contain line ends, and `stats sizes_enable` of memcached 1.6.18 has no
//! `END`. Such a command gets a connection to itself, which is closed after the reply.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Dialect, Invalid, ProtocolError, Request, Verb};

use super::broadcast::Broadcast;
use super::spelling::{has_plain_words, words};
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::{ClientId, Transmit};
use crate::clients::gather::{Listing, Merge};
use crate::failure::Failure;
use crate::quiet::Quiet;
use crate::servers::backend::{BackendId, ServerId};

/// The kind of a statistics request, which determines how its replies are delimited and merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// `STAT` lines with numbers.
    Numbers,
    /// `STAT` lines that are not added up. The client gets the first server's values.
    Settings,
    /// A command such as `stats reset`, with its success reply.
    Action(&'static [u8]),
    /// `STAT` lines about connections.
    Connections,
    /// The `PREFIX` lines of `stats detail dump`.
    Prefixes,
    /// A dump of keys, with one line for each item.
    Items,
    /// A subcommand that the node does not know.
    Other,
}

impl Form {
    fn of(request: &ClientRequest<'_>) -> Self {
        if request.tag().is_some() {
            return if request.parsed.value == b"settings" { Form::Settings } else { Form::Numbers };
        }
        let mut words = words(request.head);
        match (words.next(), words.next().unwrap_or_default(), words.next().unwrap_or_default()) {
            (Some(b"lru_crawler"), ..) | (_, b"cachedump", _) => Form::Items,
            (Some(b"cache_memlimit"), ..) => Form::Action(b"OK\r\n"),
            (_, b"" | b"items" | b"slabs" | b"sizes", _) => Form::Numbers,
            (_, b"settings", _) => Form::Settings,
            (_, b"conns", _) => Form::Connections,
            (_, b"detail", b"dump") => Form::Prefixes,
            (_, b"detail", _) => Form::Action(b"OK\r\n"),
            (_, b"reset", _) => Form::Action(b"RESET\r\n"),
            _ => Form::Other,
        }
    }

    /// Returns the format of each server's reply.
    fn shape(self, is_binary: bool) -> Shape {
        match self {
            _ if is_binary => Shape::BinaryListing,
            Form::Numbers | Form::Settings | Form::Connections => Shape::Listing,
            Form::Action(_) => Shape::Line,
            Form::Prefixes | Form::Items => Shape::Dump,
            Form::Other => Shape::Text,
        }
    }

    /// Returns the way in which the replies of `parts` servers are merged.
    fn merge(self, request: &ClientRequest<'_>, parts: usize) -> Merge {
        match self {
            Form::Action(reply) => Merge::Done { reply: reply.to_vec(), quiet: Quiet::No },
            Form::Connections | Form::Items => Merge::Lines { end: Vec::new(), has_begun: false },
            Form::Numbers | Form::Settings | Form::Prefixes | Form::Other => {
                let word: &[u8] = if self == Form::Prefixes { b"PREFIX " } else { b"STAT " };
                Merge::Statistics(Listing::new(parts, request.tag(), word, self == Form::Settings))
            }
        }
    }
}

/// Recognizes `lru_crawler metadump`, `lru_crawler mgdump` and `cache_memlimit`, which the parser reports as unknown. Returns them as a
/// `stats` request, because they too go to all servers.
pub(crate) fn dump_request(input: &[u8], invalid: &Invalid) -> Option<Request<'static>> {
    if invalid.error != ProtocolError::UnknownCommand {
        return None;
    }
    // Reject `noreply` and unusual spellings, because the node needs exactly one reply from each server.
    if !has_plain_words(&input[..invalid.consumed]) || words(input).any(|word| word == b"noreply") {
        return None;
    }
    let mut words = words(input);
    let arguments = match (words.next(), words.next()) {
        (Some(b"lru_crawler"), Some(b"metadump" | b"mgdump")) => 1,
        (Some(b"cache_memlimit"), Some(_)) => 0,
        _ => return None,
    };
    (words.count() == arguments).then(|| Request::new(Verb::Stats, Dialect::Ascii))
}

impl Broadcast<'_> {
    pub(super) fn send_statistics(
        &mut self,
        request: &ClientRequest<'_>,
        sink: &mut dyn Transmit,
    ) -> Dispatch {
        let form = Form::of(request);
        let shape = form.shape(request.tag().is_some());
        let mut servers = self.servers_up(request.client);
        self.routes.count_servers_once(&self.clients[request.client], &mut servers);
        let (backends, failure) = match shape {
            Shape::Dump | Shape::Text => match self.connections_for(request, &servers) {
                Some(connections) => connections,
                None => return Dispatch::Blocked,
            },
            _ => self.lanes_to(request, &servers),
        };
        let merge = form.merge(request, backends.len());
        let parts = backends.into_iter().map(|backend| (backend, None)).collect();
        self.post_parts(request, shape, parts, failure, merge, sink);
        if matches!(shape, Shape::Dump | Shape::Text) {
            // A dump can be huge, and the replies to later requests would have to be buffered until its end.
            self.clients[request.client].wait_for_replies();
        }
        Dispatch::Consumed
    }

    /// Returns the client's servers that are not known to be down. If all are down, returns all of them.
    fn servers_up(&self, client: ClientId) -> Vec<ServerId> {
        let all = self.servers_of(client);
        let is_up = |id: &&ServerId| {
            self.servers.pools[usize::from(id.pool)].shared.health().is_up(usize::from(id.server))
        };
        let up: Vec<ServerId> = all.iter().filter(is_up).copied().collect();
        if up.is_empty() { all } else { up }
    }

    /// Returns a single-use connection to each reachable server, and an error if any is unreachable. Returns `None` if the client has to
    /// wait for a free connection, or for the replies to earlier requests, which this request could otherwise overtake.
    fn connections_for(
        &mut self,
        request: &ClientRequest<'_>,
        servers: &[ServerId],
    ) -> Option<(Vec<BackendId>, Option<Failure>)> {
        if self.clients[request.client].wait_for_replies() {
            return None;
        }
        if !servers.iter().all(|server| self.servers.has_upload_room(*server, request.client)) {
            self.clients.wait_for_room(request.client);
            return None;
        }
        let (mut backends, mut failure) = (Vec::with_capacity(servers.len()), None);
        for server in servers {
            match self.servers.upload_connection(*server, request.protocol(), request.client) {
                Ok(Some(id)) => {
                    if let Some(backend) = self.servers.backends.get_mut(id) {
                        backend.is_single_use = true;
                    }
                    backends.push(id);
                }
                Ok(None) => _ = self.clients.wait_for_room(request.client),
                Err(unreachable) => failure = Some(unreachable),
            }
        }
        Some((backends, failure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientId;
    use memcached_bridge::protocol::{Head, Protocol};

    fn form(line: &str) -> Option<Form> {
        let head = line.as_bytes();
        let parsed = match Protocol::Text.parse_head(head) {
            Head::Complete { request: parsed, .. } => parsed,
            Head::Invalid(invalid) => dump_request(head, &invalid)?,
            Head::Incomplete => panic!("{line}"),
        };
        Some(Form::of(&ClientRequest { client: ClientId::default(), parsed, head, block: &[] }))
    }

    #[test]
    fn a_reply_without_a_certain_end_is_known() {
        for (line, expected) in [
            ("stats\r\n", Some(Form::Numbers)),
            ("stats  slabs \n", Some(Form::Numbers)),
            ("stats settings x\r\n", Some(Form::Settings)),
            ("stats reset\r\n", Some(Form::Action(b"RESET\r\n"))),
            ("stats detail\r\n", Some(Form::Action(b"OK\r\n"))),
            ("stats detail dump\r\n", Some(Form::Prefixes)),
            ("stats cachedump 1 0\r\n", Some(Form::Items)),
            ("stats sizes_enable\r\n", Some(Form::Other)),
            ("stats settings\0\r\n", Some(Form::Settings)),
            ("lru_crawler metadump all\r\n", Some(Form::Items)),
            ("lru_crawler mgdump hash\r\n", Some(Form::Items)),
            ("cache_memlimit 64\r\n", Some(Form::Action(b"OK\r\n"))),
            ("cache_memlimit 64 noreply\r\n", None),
            ("cache_memlimit\r\n", None),
            ("lru_crawler metadump\r\n", None),
            ("lru_crawler metadump all x\r\n", None),
            ("lru_crawler crawl all\r\n", None),
            ("slabs reassign 1 2\r\n", None),
        ] {
            assert_eq!(form(line), expected, "{line}");
        }
    }
}
