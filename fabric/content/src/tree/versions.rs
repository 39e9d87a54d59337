//! Keeps a tree for each version of an object, while several versions are read at once.
//!
//! The name of an HTTP body is its URL, because a node learns the version only from the first response.

use super::{Crowd, Member, Tree};
use crate::claim::Claim;

/// Maximum number of versions of an object with a tree or a route of their own.
pub(crate) const MAX_VERSIONS: usize = 4;

/// The trees of one name.
#[derive(Clone, Debug)]
pub(crate) struct Versions {
    /// The tree of the newest version. It also has the readers that know no version yet.
    pub(crate) newest: Tree,
    others: Vec<Tree>,
}

impl Versions {
    pub(crate) fn new(salt: u64) -> Self {
        Self { newest: Tree::new(salt), others: Vec::new() }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Tree> {
        self.others.iter().chain([&self.newest])
    }

    /// Returns the tree that a claim belongs to.
    pub(crate) fn tree_for(&mut self, claim: &Claim) -> &mut Tree {
        if claim.version.is_none() || claim.version == self.newest.version {
            return &mut self.newest;
        }
        if let Some(index) = self.others.iter().position(|tree| tree.version == claim.version) {
            return &mut self.others[index];
        }
        if !self.newest.members.values().any(Member::reads_known_version) {
            self.newest.version = claim.version;
            return &mut self.newest;
        }
        let fork = self.newest.fork(claim.version);
        self.others.truncate(MAX_VERSIONS - 2);
        // A node that knows the version before its first byte has just learned it from the origin.
        if claim.has_bytes || claim.is_done {
            self.others.insert(0, fork);
            return &mut self.others[0];
        }
        self.others.insert(0, std::mem::replace(&mut self.newest, fork));
        &mut self.newest
    }
}

impl Member {
    fn reads_known_version(&self) -> bool {
        self.is_reading() && self.knows_version
    }
}

impl Tree {
    /// Returns a tree for another version, with the members that may have it.
    fn fork(&self, version: Option<u64>) -> Self {
        let mut fork = Self { version, crowd: Crowd::default(), spans: Default::default(), ..self.clone() };
        for (&node, _) in self.members.iter().filter(|(_, member)| member.reads_known_version()) {
            fork.drop_reader(node);
        }
        fork
    }
}
