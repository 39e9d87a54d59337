//! A log is truncated, recreated and compacted at random. Each reader at the node must get what its twin gets from the brokers.
//!
//! `SEED=7 cargo test -p stream --lib fetch::tests::histories` repeats one run.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;

use super::cluster::{Cluster, TOPIC, Topic};
use super::reader::{Habits, Reader, Seen};
use super::world::{Faults, LATENCY, NODE, PEER, World};
use super::{millis, pick, run_seeds, seconds};
use crate::view_topics::{Reading, ViewTopics};

/// The view of all even offsets. Each key has only even or only odd offsets, so the view has whole rows.
const VIEW: Topic = Topic { index: 0, view: 2 };
/// A view with rare matches.
const RARE_VIEW: Topic = Topic { index: 0, view: 23 };
/// The time between two refreshes of a node's metadata.
const REFRESH: Duration = Duration::from_secs(5);

#[test]
fn groups_follow_unclean_elections() {
    run_seeds(30, |seed| Run::new(seed, &[Change::Truncation]).simulate());
}

#[test]
fn groups_begin_anew_in_a_recreated_topic() {
    run_seeds(30, |seed| Run::new(seed, &[Change::Recreation]).simulate());
}

#[test]
fn loads_that_stop_at_a_lag_of_zero_have_all_records() {
    run_seeds(30, |seed| Run::new(seed, &[]).simulate());
}

#[test]
fn tables_lose_the_keys_that_compaction_has_deleted() {
    run_seeds(30, |seed| Run::new(seed, &[Change::Compaction]).simulate());
}

#[test]
fn readers_follow_all_changes_together() {
    let changes = [Change::Truncation, Change::Recreation, Change::Compaction];
    run_seeds(30, |seed| Run::new(seed, &changes).simulate());
}

#[test]
fn a_view_shows_no_deleted_record_of_the_first_batch() {
    let mut run = Run::new(0, &[]);
    let partition = &mut run.world.cluster.topics[0][0];
    (0..3).for_each(|_| partition.append(10, 1, None, run.world.now));
    partition.log_start = 16;
    let habits = Habits { max_wait: millis(500), max_bytes: 1 << 20, ..run.random_habits(VIEW) };
    run.load = Some([false; 2].map(|direct| Reader::new(&mut run.world, habits, direct, false)));
    run.run_until("a load does not end", |run| run.load.iter().flatten().all(Reader::has_no_lag));
    for reader in run.load.unwrap() {
        assert!(
            reader.records.iter().map(|seen| seen.offset).eq((16..30).step_by(2)),
            "{:?}",
            reader.records
        );
    }
}

/// A change of records that were written before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Truncation,
    Recreation,
    Compaction,
}

/// A direct reader, and one at the node with the same habits.
type Twins = [Reader; 2];

/// A direct group, and one at the node with the same habits.
struct Groups {
    habits: Habits,
    running: Option<Twins>,
    /// The records of the members that have stopped.
    records: [Vec<Seen>; 2],
}

struct Run {
    world: World,
    changes: Vec<Change>,
    /// `delete.retention.ms`, if the topic is compacted.
    tombstone_retention: Option<Duration>,
    view_topics: ViewTopics,
    /// The time of each node's next refresh.
    refreshes: [Instant; 2],
    groups: Vec<Groups>,
    load: Option<Twins>,
    /// The number of values so far. Each value is unique.
    written: u64,
}

impl Run {
    fn new(seed: u64, changes: &[Change]) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut cluster = Cluster::new(&[1]);
        cluster.topics[0][0].has_near_replica = rng.u32(..3) == 0;
        cluster.replica_lag = millis(pick(&mut rng, &[0, 30, 300]));
        cluster.session_slots = pick(&mut rng, &[0, 1000, 1000]);
        let percent = pick(&mut rng, &[0, 0, 3]);
        // Kafka shows tombstones only to readers that are faster than their retention, and a response may be seven seconds late.
        let retention = seconds(if percent == 0 { pick(&mut rng, &[1, 5]) } else { 30 });
        let mut world =
            World::new(cluster, pick(&mut rng, &[0, 3000, 1 << 30, 1 << 30]), rng, Instant::now());
        world.faults = Faults { late_response: percent, lost_response: percent, dropped_response: 0 };
        world.peer.set(world.rng.bool());
        let mut run = Self {
            changes: changes.to_vec(),
            tombstone_retention: changes.contains(&Change::Compaction).then_some(retention),
            view_topics: ViewTopics::default(),
            refreshes: [world.now, world.now + millis(world.rng.u64(..5000))],
            groups: Vec::new(),
            load: None,
            written: 0,
            world,
        };
        for topic in [TOPIC, VIEW, RARE_VIEW] {
            let habits = run.random_habits(topic);
            run.groups.push(Groups { habits, running: None, records: Default::default() });
        }
        run
    }

    fn random_habits(&mut self, topic: Topic) -> Habits {
        let rng = &mut self.world.rng;
        Habits {
            topic,
            max_wait: millis(pick(rng, &[0, 100, 500, 500])),
            max_bytes: pick(rng, &[1, 500, 1 << 20]),
            metadata_age: millis(pick(rng, &[300, 300_000])),
            commits_last_record: rng.bool(),
        }
    }

    fn simulate(mut self) {
        self.write();
        for _ in 0..12 {
            let pause = millis(pick(&mut self.world.rng, &[0, 20, 300, 1500, 2500, 3500, 7000]));
            self.run_for(pause);
            self.change_the_log();
            self.write();
            let pause = millis(pick(&mut self.world.rng, &[0, 0, 0, 300, 6000]));
            self.run_for(pause);
            if self.world.rng.bool() {
                self.check_groups();
            }
            if self.world.rng.u32(..3) > 0 {
                self.check_load();
            }
        }
        self.check_groups();
    }

    /// Appends some batches, or some tombstones.
    fn write(&mut self) {
        let world = &mut self.world;
        let deletes = self.tombstone_retention.is_some() && world.rng.u32(..3) == 0;
        for _ in 0..world.rng.u32(1..20) {
            let partition = &mut world.cluster.topics[0][0];
            let key = format!("k{}", 2 * world.rng.i64(0..8) + partition.high() % 2);
            self.written += 1;
            let value = (!deletes).then(|| format!("v{}", self.written));
            partition.append_keyed(key.into(), value.map(Bytes::from), world.now);
        }
        world.note_log_change();
    }

    fn change_the_log(&mut self) {
        let index = self.world.rng.usize(..self.changes.len() + 2);
        match self.changes.get(index) {
            Some(Change::Truncation) => {
                let partition = &mut self.world.cluster.topics[0][0];
                let end = self.world.rng.i64((partition.high() - 30).max(0)..=partition.high());
                partition.truncate(end);
                self.elect();
            }
            Some(Change::Recreation) => self.recreate(),
            Some(Change::Compaction) => self.compact(),
            None if self.world.rng.u32(..4) == 0 => self.elect(),
            None => {}
        }
    }

    fn elect(&mut self) {
        let partition = &mut self.world.cluster.topics[0][0];
        partition.leader = self.world.rng.usize(..2);
        partition.epoch += 1;
    }

    /// Recreates the source while no group runs, because a running consumer would keep its position. The node may be down meanwhile.
    fn recreate(&mut self) {
        (0..self.groups.len()).for_each(|index| self.stop_groups(index));
        self.world.cluster.recreate(TOPIC);
        if self.world.rng.u32(..4) == 0 {
            self.view_topics = ViewTopics::default();
            self.world.fetchers[NODE].clear_cache();
            self.refreshes[NODE] = self.world.now;
        }
    }

    /// Waits until all tombstones may go, and removes them with all older values.
    fn compact(&mut self) {
        self.write();
        self.run_for(self.tombstone_retention.unwrap());
        self.world.cluster.topics[0][0].compact();
    }

    /// Starts the groups that have stopped, and lets all of them catch up. Some go on running.
    fn check_groups(&mut self) {
        for groups in self.groups.iter_mut().filter(|groups| groups.running.is_none()) {
            groups.running =
                Some([true, false].map(|direct| Reader::new(&mut self.world, groups.habits, direct, true)));
        }
        self.run_until("a group does not catch up", |run| {
            let mut readers = run.groups.iter().flat_map(|groups| groups.running.iter().flatten());
            readers.all(|reader| reader.has_caught_up(&run.world))
        });
        let log = BTreeSet::from_iter(Seen::all_in(&self.world.cluster.topics[0][0].read(
            0..i64::MAX,
            usize::MAX,
            true,
        )));
        for index in 0..self.groups.len() {
            let Groups { habits, running, records } = &self.groups[index];
            // A reader may or may not have got the records that are gone.
            let [direct, through] = [0, 1].map(|twin| {
                let all = records[twin].iter().chain(&running.as_ref().unwrap()[twin].records);
                BTreeSet::from_iter(all.filter(|seen| log.contains(seen)).map(|seen| seen.offset))
            });
            assert_eq!(through, direct, "the group at the node misses records: {habits:?}");
            if self.world.rng.u32(..3) > 0 {
                self.stop_groups(index);
            }
        }
    }

    fn stop_groups(&mut self, index: usize) {
        let Groups { running, records, .. } = &mut self.groups[index];
        for (reader, records) in running.take().into_iter().flatten().zip(records) {
            records.extend(reader.close(&mut self.world));
        }
    }

    /// Lets new readers read from the start until their lag is 0.
    fn check_load(&mut self) {
        let topic = pick(&mut self.world.rng, &[TOPIC, VIEW]);
        let habits = self.random_habits(topic);
        self.load = Some([true, false].map(|direct| Reader::new(&mut self.world, habits, direct, false)));
        self.run_until("a load does not end", |run| run.load.iter().flatten().all(Reader::has_no_lag));
        let [direct, through] = self.load.take().unwrap().map(|reader| reader.close(&mut self.world));
        if self.tombstone_retention.is_some() {
            assert_eq!(table(through), table(direct), "the table at the node differs: {habits:?}");
        } else {
            assert_eq!(through, direct, "the load at the node differs: {habits:?}");
        }
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.world.now + duration;
        self.run_until("the time does not pass", |run| run.world.now >= end);
    }

    fn run_until(&mut self, failure: &str, condition: impl Fn(&Self) -> bool) {
        let limit = self.world.now + seconds(300);
        while !condition(self) {
            assert!(self.world.now < limit, "{failure}");
            for node in [NODE, PEER] {
                if self.world.now >= self.refreshes[node] {
                    self.refresh(node);
                }
            }
            let members = self.groups.iter_mut().flat_map(|groups| groups.running.iter_mut().flatten());
            let loading = self.load.iter_mut().flatten().filter(|reader| !reader.has_no_lag());
            members.chain(loading).for_each(|reader| reader.step(&mut self.world, &self.view_topics));
            self.world.run_for(LATENCY);
        }
    }

    /// Does what a node does every five seconds.
    fn refresh(&mut self, node: usize) {
        self.refreshes[node] = self.world.now + REFRESH;
        if node == NODE {
            [VIEW, RARE_VIEW].into_iter().for_each(|view| self.maintain_topic(view));
        }
        self.world.refresh_metadata(node);
        let id = self.world.cluster.id(TOPIC).id().as_u128();
        self.world.fetchers[node].set_tombstone_retentions(HashMap::from([(
            id,
            self.tombstone_retention.unwrap_or(Duration::MAX),
        )]));
    }

    /// Creates, replaces and marks the topic of a view.
    fn maintain_topic(&mut self, view: Topic) {
        let cluster = &mut self.world.cluster;
        let (name, source) = (view.text(), TOPIC.text());
        let reading = cluster.marks.entry(view).or_default().map_or(Reading::Unmarked, Reading::Marked);
        let metadata = cluster.metadata();
        self.view_topics.note(&name, &source, &metadata, reading);
        let witnesses = vec![((*metadata).clone(), reading); 2];
        if self.view_topics.is_outlived_for_all(&name, &source, &metadata, &witnesses) {
            cluster.recreate(view);
            self.maintain_topic(view);
        } else if let Some(mark) = self.view_topics.missing_mark(&name, &source, &metadata) {
            cluster.marks.insert(view, Some(mark));
        }
    }
}

/// Returns the last value of each key that has not been deleted.
fn table(records: Vec<Seen>) -> BTreeMap<Bytes, Bytes> {
    let rows = BTreeMap::from_iter(records.into_iter().map(|seen| (seen.key, seen.value)));
    rows.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}
