//! Blocks that clients may read here.
//!
//! The bridge serves a block only if the NameNode has told the client, through the bridge, where the block is. So a client
//! needs the token that the NameNode gave out for this block, also if the block is cached, and the bridge needs no secret of the
//! NameNode. It also learns the final length of the block, and its replicas.
//!
//! A client whose block is unknown here, such as after a restart of the node, asks the NameNode again and comes back.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hdfs_bridge::locations::Served;
use hdfs_bridge::login::Account;
use hdfs_bridge::proto::{Block, EncryptionKey, Token};
use hdfs_bridge::token;
use naming::Digest;
use node_budget::{limit, unix_time};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use subtle::ConstantTimeEq as _;

/// Blocks that are remembered, for each token of its own. Takes some 150 MB. Clients whose block was forgotten ask again.
const MAX_BLOCKS: usize = 200_000;
/// Keys for encrypted transfers. Each client has one.
const MAX_KEYS: usize = 20_000;

/// Blocks and keys that the NameNode gave out.
pub(crate) struct Blocks {
    /// By the digest of their token, or of their identity if the cluster has no tokens. Each has the epoch in which it was added.
    blocks: Cache<Digest, (Known, u64)>,
    /// Passwords of accounts for encrypted transfers, and when they end.
    keys: Cache<String, (String, Duration)>,
    /// A DataNode of the cluster.
    data_node: Mutex<Option<SocketAddr>>,
}

/// Blocks of a file, as a reply of the NameNode lists them.
pub(crate) struct Located {
    /// The path, if it is known.
    pub(crate) file: Option<Arc<str>>,
    pub(crate) blocks: Vec<Served>,
}

/// A block that a client may read.
#[derive(Clone)]
pub(crate) struct Known {
    /// The path of the file, if it is known.
    file: Option<Arc<str>>,
    served: Arc<Served>,
    /// The id of the block before this one in the file, if the NameNode listed both together.
    previous: Option<u64>,
    /// The block behind this one, in the same way.
    next: Option<Arc<Served>>,
}

impl Default for Blocks {
    fn default() -> Self {
        Self {
            blocks: Cache::new(limit::scaled_len(MAX_BLOCKS)),
            keys: Cache::new(limit::scaled_len(MAX_KEYS)),
            data_node: Mutex::default(),
        }
    }
}

impl Blocks {
    /// Notes that a client may read these blocks. `epoch` is [that of the versions](crate::versions::Versions::epoch).
    pub(crate) fn add(&self, located: Located, epoch: u64) {
        for known in located.known() {
            let Served { block, token, replicas, .. } = known.served();
            if let Some(data_node) = replicas.first() {
                *self.data_node.lock() = Some(data_node.address);
            }
            // Without tokens, readers of a snapshot share the entry with those of the longer file.
            let key = key(block, &token.identifier);
            let is_longer =
                |(old, added): (Known, u64)| added == epoch && old.served().block.length() > block.length();
            if !self.blocks.peek(&key).is_some_and(is_longer) {
                self.blocks.insert(key, (known, epoch));
            }
        }
    }

    /// Returns any DataNode of the cluster.
    pub(crate) fn data_node(&self) -> Option<SocketAddr> {
        *self.data_node.lock()
    }

    /// Returns the block, if `token` is valid for it.
    pub(crate) fn find(&self, block: &Block, token: &Token) -> Option<Known> {
        let (known, _) = self.blocks.get(&key(block, &token.identifier))?;
        let Served { block: found, token: right, .. } = known.served();
        let is_same = (&found.pool, found.id, found.generation) == (&block.pool, block.id, block.generation);
        let has_password = bool::from(right.password.ct_eq(&token.password));
        (is_same && has_password && !is_over(token::expiry(&token.identifier))).then_some(known)
    }

    /// Notes that a client may encrypt transfers with this key.
    pub(crate) fn add_key(&self, key: &EncryptionKey) {
        let Account { name, password } = Account::of_key(key);
        self.keys.insert(name, (password, Duration::from_millis(key.expiry_ms)));
    }

    /// Returns the password of an account: of a key, or of a token for a block.
    pub(crate) fn password(&self, account: &str) -> Option<String> {
        if let Some((password, expires)) = self.keys.get(account) {
            return (!is_over(Some(expires))).then_some(password);
        }
        let identifier = BASE64_STANDARD.decode(account).ok().filter(|identifier| !identifier.is_empty())?;
        let (known, _) = self.blocks.get(&Digest::of(&identifier))?;
        (!is_over(token::expiry(&identifier))).then(|| Account::of_token(&known.served().token).password)
    }
}

impl Located {
    /// Returns the blocks, each with its neighbours.
    pub(crate) fn known(self) -> impl Iterator<Item = Known> {
        let (file, blocks): (_, Vec<Arc<Served>>) =
            (self.file, self.blocks.into_iter().map(Arc::new).collect());
        (0..blocks.len()).map(move |index| {
            let served = &blocks[index];
            let previous =
                index.checked_sub(1).map(|index| &blocks[index]).filter(|block| touch(block, served));
            let next = blocks.get(index + 1).filter(|block| touch(served, block));
            Known {
                file: file.clone(),
                served: Arc::clone(served),
                previous: previous.map(|block| block.block.id),
                next: next.cloned(),
            }
        })
    }
}

/// Whether one block ends where the other begins.
fn touch(first: &Served, second: &Served) -> bool {
    first.offset + first.block.length() == second.offset
}

impl Known {
    pub(crate) fn served(&self) -> &Served {
        &self.served
    }

    /// Returns the file, if it is known.
    pub(crate) fn file(&self) -> Option<&Arc<str>> {
        self.file.as_ref()
    }

    /// Returns the id of the block before this one in the file, if it is known.
    pub(crate) fn previous(&self) -> Option<u64> {
        self.previous
    }

    /// Returns the block behind this one, if it is known. That one does not know the next.
    pub(crate) fn next(&self) -> Option<Self> {
        let served = self.next.clone()?;
        Some(Self { file: self.file.clone(), served, previous: Some(self.served.block.id), next: None })
    }
}

/// Whether a time has passed, since 1970.
fn is_over(time: Option<Duration>) -> bool {
    time.is_some_and(|time| time <= unix_time(SystemTime::now()))
}

/// The identifier of a token names the block, so it is enough.
fn key(block: &Block, identifier: &[u8]) -> Digest {
    if !identifier.is_empty() {
        return Digest::of(identifier);
    }
    let numbers = [block.id, block.generation].map(u64::to_be_bytes);
    Digest::of(&[numbers.as_flattened(), block.pool.as_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn served(id: u64, offset: u64, identifier: &'static [u8]) -> Served {
        let block = Block { pool: "BP-1".to_owned(), id, generation: 1, length: Some(5) };
        let token =
            Token { identifier: identifier.into(), password: (&b"right"[..]).into(), ..Token::default() };
        Served { block, offset, token, replicas: Vec::new() }
    }

    #[test]
    fn a_block_needs_its_token() {
        for identifier in [&b""[..], b"\x08\xff\xff\xff\xff\xff\xff\xff\x7f"] {
            let blocks = Blocks::default();
            let right = served(1, 0, identifier);
            blocks.add(Located { file: None, blocks: vec![right.clone()] }, 0);
            assert_eq!(blocks.find(&right.block, &right.token).unwrap().served().block.length(), 5);
            let forged = Token { password: (&b"forged"[..]).into(), ..right.token.clone() };
            assert!(blocks.find(&right.block, &forged).is_none());
            assert!(blocks.find(&served(2, 0, identifier).block, &right.token).is_none());
        }
    }

    #[test]
    fn a_token_expires() {
        let blocks = Blocks::default();
        // One second after 1970: 1000 as Hadoop writes numbers.
        let expired = served(1, 0, &[0x8e, 0x03, 0xe8]);
        blocks.add(Located { file: None, blocks: vec![expired.clone()] }, 0);
        assert!(blocks.find(&expired.block, &expired.token).is_none());
        assert_eq!(blocks.password(&Account::of_token(&expired.token).name), None);
    }

    #[test]
    fn neighbours_touch_in_the_file() {
        let blocks = Blocks::default();
        // The last block of a long file comes with the first ones.
        let list = [(1, 0), (2, 5), (9, 40)].map(|(id, offset)| served(id, offset, b""));
        blocks.add(Located { file: None, blocks: list.to_vec() }, 0);
        let find = |at: usize| blocks.find(&list[at].block, &list[at].token).unwrap();
        let next = |at| find(at).next().map(|known| known.served().block.id);
        assert_eq!((find(0).previous(), next(0)), (None, Some(2)));
        assert_eq!((find(1).previous(), next(1)), (Some(1), None));
    }
}
