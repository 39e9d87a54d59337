//! Members, distributions, and the ring made of both.

use super::continuum::Continuum;
use super::functions::KeyHash;
use super::part::HashedPart;
use super::points::Site;
use super::pymemcache::Named;
use super::rendezvous::Rendezvous;
use super::{jump, points};

/// The weights of a ring's live members may add up to so much: modula and jump keep one entry for each unit.
pub const MAX_SHARES: usize = 1 << 16;
/// The same for distributions with up to 160 points for each unit of weight.
const MAX_SHARES_WITH_POINTS: usize = 1 << 12;
/// The longest name that twemproxy hashes whole, with `-` and five digits behind it.
const MAX_KETAMA_NAME_LEN: usize = 79;
/// memcached's port, which both twemproxy and libmemcached leave out of the name that they hash.
const DEFAULT_PORT: &str = ":11211";
/// Entries of the table in which PHP's `memcache` looks up hashes.
const PHP_BUCKETS: u32 = 1024;

/// A member of a pool: an index into the list that the ring was built from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberIndex(pub u16);

/// How keys are spread over members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Distribution {
    /// twemproxy's `ketama`.
    #[default]
    Ketama,
    /// libmemcached's `MEMCACHED_BEHAVIOR_KETAMA_WEIGHTED`; its clients hash keys with [`KeyHash::Md5`].
    KetamaLibmemcached,
    /// libmemcached's `MEMCACHED_BEHAVIOR_KETAMA`; it knows no weights. Its points are made with the key hash, which
    /// is [`KeyHash::OneAtATime`] unless the client chose another.
    KetamaLibmemcachedUnweighted,
    /// The ring of Java's xmemcached and spymemcached; both hash keys with [`KeyHash::Md5`].
    KetamaJava,
    /// The ring of Ruby's dalli, which hashes keys with [`KeyHash::Crc32a`].
    KetamaDalli,
    /// The consistent strategy of PHP's `memcache`. Its points are made with the key hash: [`KeyHash::Crc32a`] or
    /// [`KeyHash::Fnv1a32`].
    KetamaPhp,
    /// twemproxy's `modula`: the hash modulo the sum of the weights.
    Modula,
    /// The standard strategy of PHP's `memcache`: as `Modula`, but with fifteen bits of the hash, and 1 in place of 0.
    ModulaPhp,
    /// Highest random weight.
    Rendezvous,
    /// pymemcache's `HashClient`. It hashes keys together with the names of members, so that the key hash means nothing.
    RendezvousPymemcache,
    /// Jump consistent hash over the members in order, each as many buckets as its weight.
    Jump,
}

impl Distribution {
    /// All distributions, with their names in a configuration.
    pub const ALL: [(&str, Distribution); 11] = [
        ("ketama", Distribution::Ketama),
        ("ketama_libmemcached", Distribution::KetamaLibmemcached),
        ("ketama_libmemcached_unweighted", Distribution::KetamaLibmemcachedUnweighted),
        ("ketama_java", Distribution::KetamaJava),
        ("ketama_dalli", Distribution::KetamaDalli),
        ("ketama_php", Distribution::KetamaPhp),
        ("modula", Distribution::Modula),
        ("modula_php", Distribution::ModulaPhp),
        ("rendezvous", Distribution::Rendezvous),
        ("rendezvous_pymemcache", Distribution::RendezvousPymemcache),
        ("jump", Distribution::Jump),
    ];
}

/// How a pool finds the server of a key. The default is twemproxy's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// How hashed keys are spread over servers.
    pub distribution: Distribution,
    /// How keys are hashed.
    pub hash: KeyHash,
    /// The part of a key that is hashed, if not all of it.
    pub part: Option<HashedPart>,
}

/// What a ring needs to know of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// What is hashed: `host:port` as clients have it configured, or twemproxy's alias.
    pub name: String,
    /// Its share of the keys, relative to the others'; at least 1.
    pub weight: u32,
    /// A dead member gets no keys, as if it were not in the list.
    pub alive: bool,
}

impl Member {
    /// Returns live members with these names and weights.
    pub fn list<'a>(servers: impl Iterator<Item = (&'a String, u32)>) -> Vec<Self> {
        servers.map(|(name, weight)| Self { name: name.clone(), weight, alive: true }).collect()
    }
}

/// Why no ring can be built.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum RingError {
    #[error("no member is alive")]
    NoMembers,
    #[error("{0} members were listed, but a ring can have at most {max}", max = u16::MAX)]
    TooManyMembers(usize),
    #[error("member {0} has weight 0, give it at least 1")]
    ZeroWeight(String),
    #[error("the weights add up to more than {0}, divide them by a common factor")]
    TooMuchWeight(usize),
    #[error("two members are called {0}, and would get the same keys")]
    SameName(String),
    #[error("member name {0} is longer than {MAX_KETAMA_NAME_LEN} bytes, give it an alias")]
    NameTooLong(String),
    #[error("the weights are so uneven that no member gets a point")]
    NoPoints,
}

/// The map from keys to members.
#[derive(Clone, Debug)]
pub struct Ring {
    hash: KeyHash,
    part: Option<HashedPart>,
    shape: Shape,
}

#[derive(Clone, Debug)]
enum Shape {
    One(MemberIndex),
    Continuum(Continuum),
    Modula(Box<[MemberIndex]>),
    ModulaPhp(Box<[MemberIndex]>),
    Jump(Box<[MemberIndex]>),
    Rendezvous(Rendezvous),
    Named(Named),
}

impl Ring {
    /// Builds the ring over the live ones of `members`.
    ///
    /// `part` is what of a key is hashed, if not all of it. Allocates, and takes a millisecond for some hundred members.
    ///
    /// # Errors
    /// If no member is alive, or a name or weight cannot be used.
    pub fn build(
        distribution: Distribution,
        hash: KeyHash,
        part: Option<HashedPart>,
        members: &[Member],
    ) -> Result<Ring, RingError> {
        check(members, distribution)?;
        let live: Vec<Site<'_>> = (0u16..)
            .zip(members)
            .filter(|(_, member)| member.alive)
            .map(|(index, member)| Site {
                index: MemberIndex(index),
                name: &member.name,
                weight: member.weight,
            })
            .collect();
        let shape = shape(distribution, hash, &live)?;
        Ok(Ring { hash, part, shape })
    }

    /// The member that `key` belongs to.
    #[inline]
    pub fn locate(&self, key: &[u8]) -> MemberIndex {
        self.locate_hash(self.hash(key))
    }

    /// The hash of `key` on this ring.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> u32 {
        let part = self.hashed_part(key);
        match &self.shape {
            // Names are hashed together with the key, so the hash is the number of the member.
            Shape::Named(named) => named.locate(part).0.into(),
            _ => self.hash.hash(part),
        }
    }

    /// The hashes of four keys. Most hash functions are one long chain of dependent steps: who has many keys hashes
    /// them together and [locates](Ring::locate_hash) them then.
    #[inline]
    pub fn hash_four(&self, keys: [&[u8]; 4]) -> [u32; 4] {
        if let Shape::Named(_) = self.shape {
            return keys.map(|key| self.hash(key));
        }
        self.hash.hash_four(keys.map(|key| self.hashed_part(key)))
    }

    /// The member that keys with this [hash](Ring::hash) belong to.
    #[inline]
    pub fn locate_hash(&self, hash: u32) -> MemberIndex {
        match &self.shape {
            Shape::Continuum(continuum) => continuum.locate(hash),
            Shape::One(member) => *member,
            Shape::Modula(shares) => shares[hash as usize % shares.len()],
            Shape::ModulaPhp(shares) => shares[middle_bits(hash) as usize % shares.len()],
            Shape::Jump(shares) => shares[jump::bucket(hash.into(), shares.len())],
            Shape::Rendezvous(rendezvous) => rendezvous.locate(hash),
            Shape::Named(_) => MemberIndex(hash as u16),
        }
    }

    /// Returns the ring as a table for the kernel. `None` if only a part of a key is hashed, if names are hashed with keys, and for
    /// `rendezvous` with different weights or many members.
    pub fn table(&self) -> Option<RingTable> {
        let one = |member: &MemberIndex| RingTable::entry(u32::MAX, *member, *member);
        let (kind, entries) = match &self.shape {
            _ if self.part.is_some() => return None,
            Shape::Named(_) => return None,
            Shape::One(member) => (TableKind::Remainder, vec![one(member)]),
            Shape::Modula(shares) => (TableKind::Remainder, shares.iter().map(one).collect()),
            Shape::ModulaPhp(shares) => {
                let share = |high: u32| &shares[middle_bits(high << 16) as usize % shares.len()];
                (TableKind::UpperBits, (0..=0xffff).map(|high| one(share(high))).collect())
            }
            Shape::Jump(shares) => (TableKind::Jump, shares.iter().map(one).collect()),
            Shape::Rendezvous(rendezvous) => (TableKind::Rendezvous, rendezvous.seeds()?),
            Shape::Continuum(continuum) => {
                let entry = |first: u32| {
                    let owners = continuum.owners_between(first, first | 0xffff);
                    owners.map_or(RingTable::UNKNOWN, |(split, low, high)| RingTable::entry(split, low, high))
                };
                (TableKind::UpperBits, (0..=0xffff).map(|high: u32| entry(high << 16)).collect())
            }
        };
        Some(RingTable { kind, entries })
    }

    #[inline]
    fn hashed_part<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        self.part.as_ref().map_or(key, |part| part.of(key))
    }
}

/// A [ring](Ring) as a table of at most 65,536 words.
#[derive(Clone, Debug)]
pub struct RingTable {
    /// How a hash finds its entry.
    pub kind: TableKind,
    /// Each has a hash in its lower half, the member of hashes up to it in the next 16 bits, and the member of those above in the last. All ones
    /// in place of a member say that the table cannot tell.
    /// Those of [`TableKind::Rendezvous`] are pairs: what the draws of a member depend on, and its index.
    pub entries: Vec<u64>,
}

/// How a hash finds its entry in a [`RingTable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableKind {
    /// By its upper 16 bits.
    UpperBits = 1,
    /// By its remainder, divided by the number of entries.
    Remainder = 2,
    /// By jump consistent hash.
    Jump = 3,
    /// By the highest of all draws.
    Rendezvous = 4,
}

impl RingTable {
    /// The entry of hashes whose member the table cannot tell.
    const UNKNOWN: u64 = u64::MAX;

    fn entry(split: u32, low: MemberIndex, high: MemberIndex) -> u64 {
        u64::from(split) | u64::from(low.0) << 32 | u64::from(high.0) << 48
    }
}

/// Fifteen bits out of the middle of a hash, and 1 in place of 0.
#[inline]
fn middle_bits(hash: u32) -> u32 {
    (hash >> 16 & 0x7fff).max(1)
}

fn check(members: &[Member], distribution: Distribution) -> Result<(), RingError> {
    if members.len() > usize::from(u16::MAX) {
        return Err(RingError::TooManyMembers(members.len()));
    }
    let mut names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(RingError::SameName(pair[0].to_owned()));
    }
    if let Some(member) = members.iter().find(|member| member.weight == 0) {
        return Err(RingError::ZeroWeight(member.name.clone()));
    }
    let too_long = |member: &&Member| short(&member.name).len() > MAX_KETAMA_NAME_LEN;
    match members.iter().find(too_long) {
        Some(member) if distribution == Distribution::Ketama => {
            Err(RingError::NameTooLong(member.name.clone()))
        }
        _ => Ok(()),
    }
}

fn shape(distribution: Distribution, hash: KeyHash, live: &[Site<'_>]) -> Result<Shape, RingError> {
    let points = match distribution {
        _ if live.is_empty() => return Err(RingError::NoMembers),
        _ if live.len() == 1 => return Ok(Shape::One(live[0].index)),
        Distribution::Ketama | Distribution::KetamaLibmemcached => points::weighted(&short_names(live)),
        Distribution::KetamaLibmemcachedUnweighted => points::unweighted(&short_names(live), hash),
        Distribution::KetamaJava => {
            check_weight(live, MAX_SHARES_WITH_POINTS)?;
            points::java(live)
        }
        Distribution::KetamaDalli => points::dalli(live),
        Distribution::KetamaPhp => {
            check_weight(live, MAX_SHARES_WITH_POINTS)?;
            let continuum = Continuum::new(points::php(live, hash));
            let buckets = (0..PHP_BUCKETS).map(|bucket| continuum.locate(bucket * (u32::MAX / PHP_BUCKETS)));
            return Ok(Shape::Modula(buckets.collect()));
        }
        Distribution::Modula => return shares(live).map(Shape::Modula),
        Distribution::ModulaPhp => return shares(live).map(Shape::ModulaPhp),
        Distribution::Jump => return shares(live).map(Shape::Jump),
        Distribution::Rendezvous => {
            let members = live.iter().map(|site| (site.index, site.name, site.weight));
            return Ok(Shape::Rendezvous(Rendezvous::new(members)));
        }
        Distribution::RendezvousPymemcache => {
            return Ok(Shape::Named(Named::new(live.iter().map(|site| (site.index, site.name)))));
        }
    };
    if points.is_empty() { Err(RingError::NoPoints) } else { Ok(Shape::Continuum(Continuum::new(points))) }
}

/// Returns `name` without memcached's own port.
fn short(name: &str) -> &str {
    name.trim_suffix(DEFAULT_PORT)
}

fn short_names<'a>(live: &[Site<'a>]) -> Vec<Site<'a>> {
    live.iter().map(|site| Site { name: short(site.name), ..*site }).collect()
}

/// Each member as often as its weight says.
fn shares(live: &[Site<'_>]) -> Result<Box<[MemberIndex]>, RingError> {
    check_weight(live, MAX_SHARES)?;
    Ok(live.iter().flat_map(|site| std::iter::repeat_n(site.index, site.weight as usize)).collect())
}

fn check_weight(live: &[Site<'_>], most: usize) -> Result<(), RingError> {
    let is_too_much = live.iter().map(|site| site.weight as usize).sum::<usize>() > most;
    if is_too_much { Err(RingError::TooMuchWeight(most)) } else { Ok(()) }
}
