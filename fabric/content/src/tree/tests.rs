use naming::NodeId;

use super::*;
use crate::chunk::CHUNK_LEN;
use crate::claim::Demand;
use crate::span::{Location, Order, Query};

fn id(node: u64) -> NodeId {
    NodeId::new(node).unwrap()
}

/// Nodes below 100 are at site `a`, the others at site `b`. Each ten are a row.
fn racks(node: NodeId) -> Option<Rack> {
    let node = node.get();
    format!("{}/{}/{node}", if node < 100 { "a" } else { "b" }, node / 10).parse().ok()
}

/// An arbiter, and readers that obey it.
struct Readers {
    tree: Tree,
    now: Instant,
    claims: BTreeMap<u64, Claim>,
    may_stripe: bool,
}

impl Readers {
    fn new(may_stripe: bool) -> Self {
        Self { tree: Tree::new(1), now: Instant::now(), claims: BTreeMap::new(), may_stripe }
    }

    /// Returns the nodes that the arbiter names, with 0 for the origin.
    fn claim(&mut self, node: u64, change: impl FnOnce(&mut Claim)) -> [u64; 2] {
        let demand = Demand { may_stripe: self.may_stripe, ..Demand::default() };
        let claim = self.claims.entry(node).or_insert(Claim { demand, ..Claim::default() });
        change(claim);
        let sources = self.tree.claim(self.now, id(node), claim, &racks);
        claim.stripes.iter_mut().zip(sources).for_each(|(progress, source)| progress.source = Some(source));
        sources.map(|source| source.node().map_or(0, NodeId::get))
    }

    fn join(&mut self, node: u64) -> [u64; 2] {
        self.claim(node, |_| ())
    }

    fn loses(&mut self, node: u64, change: impl FnOnce(&mut Claim)) -> [u64; 2] {
        self.claim(node, |claim| {
            claim.stripes.iter_mut().for_each(|progress| progress.source = None);
            change(claim);
        })
    }

    fn holders(&mut self, holders: &[u64]) {
        self.tree.list(self.now, &holders.iter().copied().map(id).collect::<Vec<_>>(), &racks);
    }

    fn highest_load(&self) -> usize {
        self.tree.members.values().map(Member::load).max().unwrap()
    }
}

#[test]
fn readers_of_whole_objects_form_a_binary_tree() {
    let mut readers = Readers::new(false);
    let parents: Vec<u64> = (1..=7).map(|node| readers.join(node)[0]).collect();
    assert_eq!(parents[..3], [0, 1, 1]);
    assert_eq!([2, 3].map(|node| parents.iter().filter(|parent| **parent == node).count()), [2, 2]);
}

#[test]
fn with_stripes_each_node_sends_one_copy_after_the_second_claim() {
    let mut readers = Readers::new(true);
    (0..2).for_each(|_| (1..=9).for_each(|node| _ = readers.join(node)));
    assert_eq!((readers.highest_load(), origin_readers(&readers)), (2, 1));
}

fn origin_readers(readers: &Readers) -> usize {
    readers.tree.members.values().filter(|member| member.reads_origin()).count()
}

#[test]
fn the_longest_common_prefix_wins_and_then_the_readers_own_experience() {
    let mut readers = Readers::new(true);
    readers.holders(&[11, 12, 21, 100]);
    assert_eq!(readers.claim(13, |claim| claim.slow = vec![id(11)]), [12, 12]);
    assert_eq!(readers.join(22), [21, 21]);
    assert_eq!(readers.join(150), [100, 100]);
}

#[test]
fn an_origin_that_is_nearer_than_any_copy_serves_two_nodes() {
    let mut readers = Readers::new(false);
    readers.holders(&[100]);
    let mut beside_origin =
        |node: u64| readers.claim(node, |claim| claim.demand.origin_rack = racks(id(node + 1)))[0];
    assert_eq!([10, 20].map(&mut beside_origin), [0, 0]);
    assert_ne!(beside_origin(30), 0);
}

#[test]
fn the_node_with_a_folder_is_the_root() {
    let mut readers = Readers::new(false);
    assert_eq!(readers.claim(1, |claim| claim.demand.origin_node = Some(id(9))), [9, 9]);
}

#[test]
fn one_orphan_goes_to_the_origin_and_the_others_follow_it() {
    let mut readers = Readers::new(false);
    (1..=7).for_each(|node| _ = readers.join(node));
    for orphan in [2, 3] {
        readers.loses(orphan, |claim| claim.failed = vec![id(1)]);
    }
    let parents: Vec<u64> = (2..=7).map(|node| readers.join(node)[0]).collect();
    assert_eq!(parents.iter().filter(|parent| **parent <= 1).collect::<Vec<_>>(), [&0], "{parents:?}");
}

#[test]
fn a_reader_tries_two_holders_and_later_readers_none_of_that_age() {
    let mut readers = Readers::new(false);
    readers.holders(&[1, 2, 3, 4]);
    let mut source = readers.join(5)[0];
    for _ in 0..2 {
        source = readers.loses(5, |claim| claim.lacking.push(id(source)))[0];
    }
    assert_eq!((source, readers.join(6)), (0, [5, 5]));
}

#[test]
fn a_reader_of_other_bytes_gets_the_fetcher() {
    let mut readers = Readers::new(false);
    (1..=3).for_each(|node| _ = readers.join(node));
    assert_eq!(
        readers.claim(4, |claim| claim.stripes.iter_mut().for_each(|s| s.position = 99 * CHUNK_LEN)),
        [1, 1]
    );
}

#[test]
fn a_holder_that_sends_nothing_is_left_for_the_origin() {
    let mut readers = Readers::new(false);
    readers.holders(&[1]);
    assert_eq!(readers.join(2), [1, 1]);
    let mut stalled =
        || readers.claim(2, |claim| claim.stripes.iter_mut().for_each(|s| s.ceiling = Some(1)))[0];
    assert_eq!([stalled(), stalled(), stalled()], [1, 1, 0]);
}

#[test]
fn the_65th_holder_counts() {
    let mut readers = Readers::new(false);
    readers.holders(&(1..=64).collect::<Vec<_>>());
    readers.claim(100, |claim| (claim.is_done, claim.has_bytes) = (true, true));
    assert_eq!(readers.join(101), [100, 100]);
}

#[test]
fn no_claims_make_a_cycle_or_name_an_avoided_node() {
    for seed in 0..50 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut readers = Readers::new(seed % 2 == 0);
        for _ in 0..500 {
            let (node, avoided) = (random.u64(1..12), random.u64(1..12));
            readers.now += Duration::from_millis(random.u64(..300));
            let named = readers.claim(node, |claim| {
                (claim.failed, claim.is_done) = (vec![id(avoided)], random.u8(..10) == 0);
                claim.demand.origin_node = NodeId::new(random.u64(..40)).filter(|_| random.u8(..9) == 0);
                for progress in &mut claim.stripes {
                    let reported = NodeId::new(random.u64(..12)).map_or(Source::Origin, Source::Parent);
                    let source =
                        (random.bool() && reported != Source::Parent(id(avoided))).then_some(reported);
                    let ceiling = Some(random.u64(..) >> random.u32(..64));
                    *progress = Progress {
                        source,
                        position: random.u64(..) >> random.u32(..64),
                        throughput: random.u64(..),
                        ceiling,
                    };
                }
            });
            assert!(!named.contains(&node) && !named.contains(&avoided), "seed {seed}");
            for (stripe, start) in Stripe::BOTH.into_iter().zip([id(node); 2]) {
                let parent = |node: &NodeId| readers.tree.members[node].link(stripe).parent();
                assert!(std::iter::successors(Some(start), parent).nth(50).is_none(), "seed {seed}");
            }
        }
    }
}

#[test]
fn each_version_that_is_being_read_has_its_own_tree() {
    let (mut trees, now) = (versions::Versions::new(1), Instant::now());
    let mut join = |node, version| {
        let claim = Claim { version, ..Claim::default() };
        trees.tree_for(&claim).claim(now, id(node), &claim, &racks)[0].node().map_or(0, NodeId::get)
    };
    let (old, new) = (Some(1), Some(2));
    assert_eq!([join(1, old), join(2, old)], [0, 1]);
    assert_eq!([join(2, new), join(3, None), join(4, old)], [0, 2, 1]);
}

fn locate(
    readers: &mut Readers,
    node: u64,
    chunks: std::ops::Range<u64>,
    is_new_read: bool,
) -> (Order, Option<Source>) {
    let query = Query {
        names: Vec::new(),
        range: chunks.start * CHUNK_LEN..chunks.end * CHUNK_LEN,
        is_new_read,
        is_pooled: false,
        may_stripe: is_new_read,
    };
    let Location { order, peer } = readers.tree.locate(readers.now, id(node), &query, &racks);
    (order, peer)
}

#[test]
fn the_first_reader_of_a_span_fetches_it_and_a_crowd_uses_the_tree() {
    let readers = &mut Readers::new(false);
    let (parent, holder) = (Some(Source::Parent(id(2))), Some(Source::Holder(id(2))));
    readers.join(1);
    assert_eq!(locate(readers, 2, 8..16, true), (Order::NoTree, Some(Source::Holder(id(1)))));
    for (node, before) in [(3, 2), (8, 3), (9, 8)] {
        assert_eq!(locate(readers, node, 8..16, true), (Order::NoTree, Some(Source::Parent(id(before)))));
    }
    assert_eq!(locate(readers, 4, 8..16, true), (Order::TreeFirst, parent));
    assert_eq!(locate(readers, 4, 12..16, false), (Order::TreeFirst, parent));
    assert_eq!(locate(readers, 5, 12..16, true), (Order::NoTree, holder));
    readers.now += 60 * PERIOD;
    readers.join(1);
    readers.join(101);
    assert_eq!(locate(readers, 102, 8..16, true), (Order::TreeFirst, holder), "its own site comes first");
    assert_eq!(locate(readers, 6, 8..16, true), (Order::PeerFirst, holder));
    assert_eq!(locate(readers, 7, 10..20, true), (Order::TreeFirst, holder), "other borders");
    assert_eq!(locate(readers, 7, 20..30, true), (Order::TreeFirst, None));
}

#[test]
fn nodes_that_request_the_same_range_get_stripes_and_others_do_not() {
    let readers = &mut Readers::new(false);
    for node in 1..=3 {
        locate(readers, node, 0..8, true);
    }
    locate(readers, 4, 32..40, true);
    let sources = [1, 2, 3, 4].map(|node| readers.join(node));
    assert_eq!(sources[..3], [[0, 0], [1, 1], [2, 1]]);
    assert_eq!(sources[3][0], sources[3][1]);
}

#[test]
fn the_root_fetches_only_the_next_parts_of_its_own_crowd() {
    let readers = &mut Readers::new(false);
    for (node, chunks) in [(1, 0..8), (2, 0..8), (3, 64..72), (4, 64..72)] {
        locate(readers, node, chunks, true);
    }
    let at_root = (Order::TreeFirst, Some(Source::Parent(id(1))));
    assert_eq!([8..16, 16..24].map(|chunks| locate(readers, 2, chunks, true)), [at_root; 2]);
    assert_eq!(locate(readers, 2, 40..48, true).0, Order::NoTree, "another part of the file");
    assert_eq!(locate(readers, 3, 72..80, true).0, Order::NoTree, "a crowd without the root");
    readers.now += 6 * PERIOD;
    assert_eq!(locate(readers, 2, 24..32, true).0, Order::NoTree, "the others have left");
}

#[test]
fn no_span_goes_past_a_node_that_may_have_the_whole_object() {
    let (mut reading, mut listed) = (Readers::new(true), Readers::new(false));
    reading.join(1);
    listed.holders(&[1]);
    for mut readers in [reading, listed] {
        assert_eq!(locate(&mut readers, 2, 8..16, true), (Order::TreeFirst, None));
    }
}

#[test]
fn the_only_holder_is_spared_although_all_readers_are_slow() {
    let mut readers = Readers::new(true);
    readers.holders(&[1]);
    for node in 2..=9 {
        readers.join(node);
        readers.claim(node, |claim| claim.stripes.iter_mut().for_each(|progress| progress.ceiling = Some(1)));
    }
    assert_eq!(readers.highest_load(), 4);
}

/// The node that has the folder, in the row of the readers 1 to 8.
const FOLDER: u64 = 9;

/// Sends a claim for a file of [`FOLDER`], with this position and ceiling in both stripes.
fn read_folder(readers: &mut Readers, node: u64, position: u64, ceiling: Option<u64>) -> [u64; 2] {
    readers.claim(node, |claim| {
        claim.demand.origin_node = Some(id(FOLDER));
        for progress in &mut claim.stripes {
            progress.position = position;
            progress.ceiling = ceiling;
        }
    })
}

#[test]
fn slow_readers_move_to_the_node_with_the_folder_until_it_is_full() {
    let mut readers = Readers::new(true);
    let mut load_after_claims = |ceiling| {
        for node in (1..=8).cycle().take(3 * 8) {
            read_folder(&mut readers, node, 0, ceiling);
        }
        readers.tree.members[&id(FOLDER)].load()
    };
    assert_eq!(load_after_claims(None), 2);
    assert_eq!(load_after_claims(Some(1)), 4);
}

#[test]
fn the_node_with_the_folder_sends_a_stripe_twice_if_the_first_reader_is_far_ahead() {
    for (lead, load) in [(4 * CHUNK_LEN, 2), (5 * CHUNK_LEN, 3)] {
        let mut readers = Readers::new(true);
        read_folder(&mut readers, 1, 0, None);
        read_folder(&mut readers, 2, 0, None);
        read_folder(&mut readers, 1, lead, None);
        assert_eq!(readers.tree.members[&id(FOLDER)].load(), load, "{lead} bytes ahead");
    }
}
