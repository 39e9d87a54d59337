//! The issuer's list of tokens and nodes. It decides who gets a certificate, and for which id. A refusal changes nothing.
//!
//! All times are Unix times in seconds.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use naming::NodeId;
use serde::{Deserialize, Serialize};

use crate::token::ID_LEN;
use crate::{Id, Token, sha256};

/// The most tokens. A new one takes the place of the oldest that has expired or was revoked; without such a token it is refused.
pub const MAX_TOKENS: usize = 1000;
/// The most nodes with a valid certificate. Further ones are refused.
pub const MAX_NODES: usize = 10_000;

/// The tokens and the nodes. The issuer stores it as JSON; it has no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Ledger {
    /// The tokens, oldest first.
    pub tokens: Vec<TokenRecord>,
    /// The nodes that got a certificate. Expired records are dropped only if the ledger is full, because the clock may be ahead.
    pub nodes: BTreeMap<Id, NodeRecord>,
    /// The address at which an issuer first ran with this ledger. An issuer at another address has moved.
    pub first_address: Option<String>,
}

/// A token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TokenRecord {
    /// The SHA-256 of the token's payload, in hexadecimal digits.
    digest: String,
    /// The first second at which it is no longer valid.
    pub expires: u64,
    /// Whether it was revoked.
    pub revoked: bool,
}

/// A node that got a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct NodeRecord {
    /// The SHA-256 of its public key, in hexadecimal digits.
    key: String,
    /// The name that it gave when it joined.
    pub name: Option<String>,
    /// The id of the token with which it joined.
    pub token: Option<String>,
    /// The end of its last certificate.
    pub expires: u64,
    /// Whether it gets no further certificate.
    pub revoked: bool,
}

/// The time of a request, and the end of the certificate that it would get.
#[derive(Clone, Copy, Debug)]
pub struct Term {
    /// The time of the request.
    pub now: u64,
    /// The end of the certificate.
    pub until: u64,
}

/// The reason why the ledger refuses a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Refusal {
    #[error("the token is unknown; `smartswitch token create` on the first node prints a new one")]
    UnknownToken,
    #[error("token {0} has expired; `smartswitch token create` on the first node prints a new one")]
    ExpiredToken(String),
    #[error("token {0} was revoked; `smartswitch token create` on the first node prints a new one")]
    RevokedToken(String),
    #[error("node {0} was revoked; to join as a new node, remove its configuration and its data first")]
    RevokedNode(NodeId),
    #[error("the id {0} belongs to a node with another key")]
    OtherKey(NodeId),
    #[error("{MAX_NODES} nodes have a certificate already")]
    TooManyNodes,
    #[error("{MAX_TOKENS} tokens are valid already; revoke some")]
    TooManyTokens,
    #[error("there is no token or node `{0}`; `smartswitch token list` shows their ids")]
    NotListed(String),
}

impl TokenRecord {
    /// Returns the id of the token.
    pub fn id(&self) -> &str {
        self.digest.get(..ID_LEN).unwrap_or_default()
    }

    /// Returns whether a node can join with it.
    pub fn is_valid(&self, now: u64) -> bool {
        !self.revoked && now < self.expires
    }
}

impl Ledger {
    /// Adds a token.
    ///
    /// # Errors
    /// If [`MAX_TOKENS`] are valid.
    pub fn add_token(&mut self, token: &Token, now: u64, expires: u64) -> Result<(), Refusal> {
        if self.tokens.len() >= MAX_TOKENS {
            let oldest = self.tokens.iter().position(|record| !record.is_valid(now));
            self.tokens.remove(oldest.ok_or(Refusal::TooManyTokens)?);
        }
        self.tokens.push(TokenRecord { digest: token.digest(), expires, revoked: false });
        Ok(())
    }

    /// Revokes the token with an id. Nodes that have joined with it stay.
    ///
    /// # Errors
    /// If there is no such token.
    pub fn revoke_token(&mut self, id: &str) -> Result<(), Refusal> {
        if self.tokens.iter().all(|record| record.id() != id) {
            return Err(Refusal::NotListed(id.to_owned()));
        }
        self.tokens.iter_mut().for_each(|record| record.revoked |= record.id() == id);
        Ok(())
    }

    /// Refuses all further certificates for a node.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn revoke_node(&mut self, node: NodeId) -> Result<(), Refusal> {
        self.nodes.get_mut(&Id(node)).ok_or_else(|| Refusal::NotListed(node.to_string()))?.revoked = true;
        Ok(())
    }

    /// Checks that a node may join with a token.
    ///
    /// # Errors
    /// If the token is unknown, revoked or expired.
    pub fn check_token(&self, token: &Token, now: u64) -> Result<(), Refusal> {
        // The time of this search depends on digests alone, which tell nothing about a secret.
        let digest = token.digest();
        match self.tokens.iter().find(|record| record.digest == digest) {
            None => Err(Refusal::UnknownToken),
            Some(record) if record.revoked => Err(Refusal::RevokedToken(token.id())),
            Some(record) if !record.is_valid(now) => Err(Refusal::ExpiredToken(token.id())),
            Some(_) => Ok(()),
        }
    }

    /// Admits the owner of `public_key`, and returns its id. The id is derived from the key: a repeated request gets the same one, and
    /// an old backup of the ledger cannot give one id to two nodes.
    ///
    /// A node that has another id keeps it, such as a former first node. That id is listed for its key, or it is `certified`: the caller
    /// has checked that the CA signed a certificate for it and `public_key`.
    ///
    /// # Errors
    /// If the token is not valid, or the node may not have a certificate.
    pub fn join(
        &mut self,
        token: &Token,
        public_key: &[u8],
        certified: Option<NodeId>,
        name: &str,
        term: Term,
    ) -> Result<NodeId, Refusal> {
        self.check_token(token, term.now)?;
        let node = certified.unwrap_or_else(|| self.id_for(public_key));
        let record = self.grant(node, public_key, term)?;
        (record.name, record.token) = (Some(name.to_owned()), Some(token.id()));
        Ok(node)
    }

    /// Allows a renewal. The caller has checked that the CA signed a certificate for `node` and `public_key`, and that it is valid. The
    /// node need not be listed, because the ledger may come from a backup.
    ///
    /// # Errors
    /// If the node may not have a certificate.
    pub fn renew(&mut self, node: NodeId, public_key: &[u8], term: Term) -> Result<(), Refusal> {
        self.grant(node, public_key, term).map(drop)
    }

    /// Returns the id that is derived from a key, unless the key is listed only under another id.
    fn id_for(&self, public_key: &[u8]) -> NodeId {
        let derived = id_of(public_key);
        if self.nodes.contains_key(&Id(derived)) {
            return derived;
        }
        let key = HEXLOWER.encode(&sha256(public_key));
        self.nodes.iter().find(|(_, record)| record.key == key).map_or(derived, |(id, _)| id.0)
    }

    fn grant(&mut self, node: NodeId, public_key: &[u8], term: Term) -> Result<&mut NodeRecord, Refusal> {
        let key = HEXLOWER.encode(&sha256(public_key));
        // A revocation never ends: a ledger from a backup does not know how long the node's newest certificate lasts.
        let is_current = |record: &NodeRecord| record.revoked || record.expires >= term.now;
        let is_admitted = |record: &&NodeRecord| !record.revoked && is_current(record);
        match self.nodes.get(&Id(node)).filter(|record| is_current(record)) {
            Some(record) if record.revoked => return Err(Refusal::RevokedNode(node)),
            Some(record) if record.key != key => return Err(Refusal::OtherKey(node)),
            None if self.nodes.values().filter(is_admitted).count() >= MAX_NODES => {
                return Err(Refusal::TooManyNodes);
            }
            _ => {}
        }
        if self.nodes.len() >= MAX_NODES {
            self.nodes.retain(|_, record| is_current(record));
        }
        let record = self.nodes.entry(Id(node)).or_default();
        if record.key != key {
            *record = NodeRecord { key, ..NodeRecord::default() };
        }
        // An earlier certificate may last longer.
        record.expires = record.expires.max(term.until);
        Ok(record)
    }
}

/// Returns the id of a node that joins with `public_key`. Its highest bit is set, so that it differs from the small ones that people
/// choose.
pub fn id_of(public_key: &[u8]) -> NodeId {
    let number = sha256(public_key)[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    NodeId::new(number | 1 << 63).expect("a bit is set")
}
