//! The server's side of memcached connections and datagrams, without sockets: bytes in, bytes out, against the
//! embedded [`Store`].
//!
//! ```text
//! shell: read ──► Session::receive(input) ──► write `out` ──► Needs::Input: read more
//!                     ▲                                   ├─► Needs::Output: call again with the rest
//!                     └───────────────────────────────────┤
//!                                                         ├─► Needs::Store: call again later with the rest
//!                                                         ├─► Needs::Disk: read the item, then call again with the rest
//!                                                         ├─► Needs::Memory: raise the limit for values, then call again with the rest
//!                                                         └─► Needs::Close
//! ```
//! The shell keeps what was not consumed and hands it in again with what follows it. So a session holds nothing
//! but a few numbers, and an idle connection needs no buffers at all.
//!
//! **Bounds.** Unconsumed input: one command line (1 MiB for a multiget, 2 KiB for anything else), one binary header with
//! its extras and key (64 KiB, though only 250 bytes of key are taken) or one storage command with its value, which the
//! store's item limit bounds. Output of one call: [`OUTPUT_BYTES`] and one value, or one reply to `stats`. A larger reply
//! to a multiget comes in several calls, and so do the keys of a very long one. One call carries out at most
//! [`COMMANDS_PER_CALL`] commands, so that a shell can turn to other clients.
//!
//! The replies are those of memcached 1.6.18, errors included: text and binary, told apart by a connection's first byte.
//! Where [`Server::credentials`] are set, a connection has to log in first: by SASL PLAIN in binary (as `memcached -S`), and by a
//! `set` in text (as `memcached -Y`).
//!
//! An [impatient](Session::impatient) session never waits for the store: it stops before the request, or the key of a
//! request, whose part of the store another thread holds, and goes on there when it is called again.
//!
//! | module | what it is |
//! |---|---|
//! | `text` | lines: parsed, answered, refused |
//! | `ascii` | the classic text commands |
//! | `meta` | the meta commands |
//! | `dump` | lists of all items |
//! | `admin` | text commands for mechanisms that memcached has and this store has not |
//! | `binary` | the binary protocol, one file per family |
//! | [`stats`] | `stats` of both protocols, and what a shell counts for it |
//! | [`datagram`] | requests and replies over UDP |

mod admin;
mod ascii;
mod binary;
pub mod datagram;
mod dump;
mod meta;
pub mod stats;
mod text;

#[cfg(test)]
mod tests;

use memcached_bridge::login::credentials::Credentials;
use memcached_bridge::login::sasl::SaslState;
use memcached_bridge::login::{self, Attempt};
use memcached_bridge::protocol::{Class, DataBlock, Dialect, Key, Protocol, Request, Verb};

use crate::store::disk::{Stretch, Wanted};
use crate::store::{Entry, NotNow, Now, Patience, Store};
use stats::ServerFacts;

/// A call to [`Session::receive`] begins no further value once it has written so many bytes.
pub const OUTPUT_BYTES: usize = 256 * 1024;

/// Commands that one call to [`Session::receive`] carries out at most: well under a millisecond of work for most.
pub const COMMANDS_PER_CALL: usize = 2048;

/// What the sessions of one server share.
#[derive(Debug)]
pub struct Server {
    /// The items.
    pub store: Store,
    /// What only the shell knows, for `stats`.
    pub facts: ServerFacts,
    /// Who may use the server, if not everybody.
    pub credentials: Option<Credentials>,
}

/// What has to happen next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// More input.
    Input,
    /// Another call with the unconsumed input, once what there is has been written. Between the two, other clients may have
    /// their turn.
    Output,
    /// A part of the store that another thread holds: call again later with the unconsumed input. Only an
    /// [impatient](Session::impatient) session needs this, or one whose store is closed.
    Store,
    /// Memory for a value of so many bytes: raise the [limit](Session::limit_values), then call again with the unconsumed input.
    Memory(usize),
    /// An item that is on disk: [read](Store::read_from_disk) it, then call again with the unconsumed input.
    Disk(Wanted),
    /// Bytes of the disk: read them, hand them to [`Session::has_read`], and call again with the unconsumed input. Only a client that lists all items
    /// brings this about.
    Records(Stretch),
    /// The end: write what there is and close.
    Close,
}

/// What one call did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Bytes of the input that are done with.
    pub consumed: usize,
    /// What has to happen next.
    pub needs: Needs,
}

/// One connection.
#[derive(Debug, Default)]
pub struct Session {
    protocol: Option<Protocol>,
    /// Bytes still to be dropped: the value of a refused request.
    swallow: usize,
    /// The unconsumed input is known to be no whole request until it is so long.
    await_len: usize,
    /// The unconsumed input holds no end of line before this index.
    searched: usize,
    /// Bytes of the first request's key list that are still to be answered.
    unanswered: Option<usize>,
    /// The list that the first request asks for, once it has begun.
    dump: Option<Box<dump::Dump>>,
    sasl: SaslState,
    patience: Patience,
    /// The requests come in a datagram, which can have no reply of any length.
    is_datagram: bool,
    /// An item on disk that is not waited for any longer.
    too_slow: Option<Wanted>,
    /// The size in bytes of the largest value that may be sent.
    max_value: Option<usize>,
}

impl Session {
    /// A new connection.
    pub fn new() -> Self {
        Self::default()
    }

    /// A new connection that is never held up by the store: for workers of the packet path.
    pub fn impatient() -> Self {
        Self { patience: Patience::Look, ..Self::default() }
    }

    /// Has the next call take an item for missing that it [needs](Needs::Disk), because the disk is too slow.
    pub fn pass_over(&mut self, item: Wanted) {
        self.too_slow = Some(item);
    }

    /// Lets a get [wait](Needs::Memory) if its value has more than `max_len` bytes. The output of a call is then about one and a half times
    /// that at most.
    pub fn limit_values(&mut self, max_len: usize) {
        self.max_value = Some(max_len);
    }

    /// Whether the connection stands between two requests: a shell that drains may close it now.
    pub fn is_between_requests(&self) -> bool {
        self.swallow == 0 && self.unanswered.is_none() && self.dump.is_none()
    }

    /// Whether a text get would be answered without any check, if it were the next input.
    pub fn may_be_bypassed(&self, server: &Server) -> bool {
        let is_admitted = server.credentials.is_none() || self.sasl.is_authenticated();
        self.protocol == Some(Protocol::Text) && is_admitted && self.is_between_requests()
    }

    /// Bytes that the unconsumed input must have before it can be a whole request, 0 if unknown.
    pub fn awaited_input(&self) -> usize {
        self.await_len
    }

    /// What to say before a connection is closed whose unconsumed `input` cannot be held.
    pub fn out_of_memory(&self, input: &[u8], out: &mut Vec<u8>) {
        match self.protocol {
            Some(Protocol::Binary) => binary::out_of_memory(input, out),
            _ => out.extend_from_slice(b"SERVER_ERROR out of memory reading request\r\n"),
        }
    }

    /// Carries out the requests at the front of `input` and appends their replies to `out`.
    pub fn receive(&mut self, input: &[u8], server: &Server, now: Now, out: &mut Vec<u8>) -> Progress {
        let (mut consumed, mut commands) = (0, 0);
        let (patience, too_slow) = (self.patience, self.too_slow.take());
        let max_value = self.max_value.unwrap_or(usize::MAX);
        let enough = out.len() + (max_value / 2).clamp(1, OUTPUT_BYTES);
        let scene = Scene { server, now, patience, too_slow, enough, max_value };
        let needs = loop {
            consumed += self.swallow_from(&input[consumed..]);
            let rest = &input[consumed..];
            if out.len() >= scene.enough || commands == COMMANDS_PER_CALL {
                break Needs::Output;
            }
            if self.swallow > 0 || rest.is_empty() || !self.may_be_whole(rest) {
                break Needs::Input;
            }
            match self.step(rest, scene, out) {
                Ok(Step::Done { len }) => (consumed, commands) = (consumed + len, commands + 1),
                Ok(Step::Incomplete) => break Needs::Input,
                Ok(Step::Yield) => break Needs::Output,
                Ok(Step::Records(stretch)) => break Needs::Records(stretch),
                Ok(Step::Close) => break Needs::Close,
                Err(NotNow::Busy) => break Needs::Store,
                Err(NotNow::NoMemory(len)) => break Needs::Memory(len),
                Err(NotNow::OnDisk(wanted)) => break Needs::Disk(wanted),
            }
        };
        Progress { consumed, needs }
    }

    fn swallow_from(&mut self, input: &[u8]) -> usize {
        let len = self.swallow.min(input.len());
        self.swallow -= len;
        len
    }

    /// Whether it is worth while to look at `input`. Keeps the work linear when a long request comes in small pieces.
    fn may_be_whole(&mut self, input: &[u8]) -> bool {
        if input.len() < self.await_len {
            return false;
        }
        let unseen = &input[self.searched.min(input.len())..];
        if self.searched > memcached_bridge::protocol::MAX_LINE_LEN
            && input.len() <= memcached_bridge::protocol::MAX_MULTIGET_LINE_LEN
            && !unseen.contains(&b'\n')
        {
            self.searched = input.len();
            return false;
        }
        true
    }

    fn step(&mut self, input: &[u8], scene: Scene<'_>, out: &mut Vec<u8>) -> Result<Step, NotNow> {
        let protocol = *self.protocol.get_or_insert_with(|| Protocol::detect(input[0]));
        (self.await_len, self.searched) = (0, 0);
        if let (Protocol::Text, Some(credentials)) = (protocol, &scene.server.credentials)
            && !self.sasl.is_authenticated()
        {
            return Ok(self.log_in(input, credentials, out));
        }
        match protocol {
            Protocol::Text => self.step_text(input, scene, out),
            Protocol::Binary => self.step_binary(input, scene, out),
        }
    }

    /// Answers a text client that is not logged in.
    fn log_in(&mut self, input: &[u8], credentials: &Credentials, out: &mut Vec<u8>) -> Step {
        match login::answer(input, credentials, out) {
            Attempt::Incomplete { least } => {
                self.await_len = least;
                Step::Incomplete
            }
            Attempt::Answered { len, accepted } => {
                self.sasl.logged_in(accepted);
                Step::Done { len }
            }
            Attempt::Garbage => Step::Close,
        }
    }

    /// The data block behind a head of `head_len` bytes, if all of it is there.
    fn data_block<'a>(&mut self, input: &'a [u8], head_len: usize, block: DataBlock) -> Option<&'a [u8]> {
        let wire = input[head_len..].get(..block.wire_len());
        if wire.is_none() {
            self.await_len = head_len + block.wire_len();
        }
        wire
    }
}

/// Where, when and how the requests of one call are carried out.
#[derive(Clone, Copy)]
struct Scene<'a> {
    server: &'a Server,
    now: Now,
    patience: Patience,
    too_slow: Option<Wanted>,
    /// No further value is begun once the output is so long.
    enough: usize,
    /// A get of a value with more bytes has to wait.
    max_value: usize,
}

impl<'a> Scene<'a> {
    fn store(&self) -> &'a Store {
        &self.server.store
    }

    /// Returns the entry of `key`, which is a key of `request`.
    fn entry<'k>(&self, request: &Request<'_>, key: &'k [u8]) -> Result<Entry<'k>, NotNow>
    where
        'a: 'k,
    {
        let entry = |replaces| self.store().entry_if(key, self.now, self.patience, replaces);
        match entry(replaces(request)) {
            Err(NotNow::OnDisk(wanted)) if self.too_slow == Some(wanted) => {
                if request.class() != Class::Read {
                    // It must not come back with its old value.
                    self.store().lose(wanted, self.patience);
                    return entry(false);
                }
                entry(true)
            }
            // Usually no item is that large, and the key is looked up only once.
            Ok(mut entry)
                if self.max_value < self.store().limits().item_bytes && request.returns_values() =>
            {
                entry.check_value_len(self.max_value)?;
                Ok(entry)
            }
            entry => entry,
        }
    }

    /// Counts `request`, if it is a classic or binary one that writes or deletes `key`, for `stats detail`. Reads are counted
    /// where it is known whether they hit; memcached does not count meta commands.
    fn count_change(&self, request: &Request<'_>, key: &[u8]) {
        let (set, delete) = match request.verb {
            Verb::Set | Verb::Add | Verb::Replace | Verb::Append | Verb::Prepend | Verb::Cas => (1, 0),
            Verb::Delete => (0, 1),
            _ => return,
        };
        self.store().prefixes().count(key, self.patience, |counts| {
            counts.sets += set;
            counts.deletes += delete;
        });
    }

    /// Counts a read of `key`, for `stats detail`.
    fn count_read(&self, key: &[u8], hit: bool) {
        self.store().prefixes().count(key, self.patience, |counts| {
            counts.gets += 1;
            counts.hits += u64::from(hit);
        });
    }
}

/// What became of the front of the input.
enum Step {
    /// So many bytes are done with.
    Done { len: usize },
    /// They are no whole request yet.
    Incomplete,
    /// There is enough output.
    Yield,
    /// Bytes of the disk have to be read.
    Records(Stretch),
    /// The connection ends.
    Close,
}

/// Whether a value is too large to be taken in. What it was to replace is then gone.
fn is_too_large(request: &Request<'_>, value_len: usize, scene: Scene<'_>) -> Result<bool, NotNow> {
    let key = key_of(request);
    let too_large = scene.store().is_too_large(&key, value_len, request.flags);
    if too_large {
        scene.entry(request, &key)?.refuse_too_large(matches!(request.verb, Verb::Set | Verb::MetaSet));
        scene.count_change(request, &key);
    }
    Ok(too_large)
}

/// Whether a request puts a value in the place of whatever its key has.
fn replaces(request: &Request<'_>) -> bool {
    match (request.verb, request.dialect) {
        (Verb::Set, _) => request.cas.is_none(),
        (Verb::MetaSet, Dialect::Meta(flags)) => {
            request.cas.is_none() && matches!(flags.mode(), None | Some(b'S' | b's'))
        }
        _ => false,
    }
}

/// The key of a request that has one.
fn key_of<'a>(request: &Request<'a>) -> Key<'a> {
    request.key().unwrap_or(Key::Wire(b""))
}
