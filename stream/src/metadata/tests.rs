//! A node's roster and lookups in front of scripted brokers, with a fake clock.

use std::time::Instant;

use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::{BrokerId, TopicName};

use super::*;

const PROMPT: Duration = Duration::from_millis(10);
const SLOW: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(15);
const A: &str = "broker:1";
const B: &str = "broker:2";
const C: &str = "broker:3";
const ALIAS: &str = "kafka:9092";

/// Returns metadata that lists these brokers, and a topic with this id and leader epoch.
fn view(brokers: &[i32], topic_id: u128, epoch: i32) -> Metadata {
    let broker = |id: &i32| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(*id))
            .with_host("broker".into())
            .with_port(*id)
    };
    let topic = MetadataResponseTopic::default()
        .with_name(Some(TopicName("orders".into())))
        .with_topic_id(format!("{topic_id:032x}").parse().unwrap())
        .with_partitions(vec![MetadataResponsePartition::default().with_leader_epoch(epoch)]);
    let response = MetadataResponse::default().with_brokers(brokers.iter().map(broker).collect());
    response.with_topics(vec![topic]).into()
}

struct Node {
    roster: Roster,
    known: Metadata,
    /// The response of each address, and its delay. A request to any other address times out.
    brokers: HashMap<&'static str, (Metadata, Duration)>,
    /// The addresses that the last lookup asked.
    asked: Vec<String>,
    /// The duration of the last lookup.
    took: Duration,
}

impl Node {
    fn new(bootstrap: &[&str]) -> Self {
        let bootstrap: Vec<String> = bootstrap.iter().map(ToString::to_string).collect();
        Self {
            roster: Roster::new(&bootstrap),
            known: Metadata::default(),
            brokers: HashMap::new(),
            asked: Vec::new(),
            took: Duration::ZERO,
        }
    }

    /// Returns a node that has learned topic 1 at epoch 5 from healthy brokers.
    fn running(addresses: &[&'static str]) -> Self {
        let mut node = Self::new(addresses);
        let ids: Vec<i32> = (1..).take(addresses.len()).collect();
        node.set(addresses, &view(&ids, 1, 5));
        assert_eq!(node.refresh(), (1, 5));
        node
    }

    fn set(&mut self, addresses: &[&'static str], metadata: &Metadata) {
        for address in addresses {
            self.brokers.insert(address, (metadata.clone(), PROMPT));
        }
    }

    fn slow_down(&mut self, address: &str) {
        self.brokers.get_mut(address).unwrap().1 = SLOW;
    }

    fn end_request(&mut self, address: &str) -> Option<Metadata> {
        let metadata = self.brokers.get(address).map(|(metadata, _)| metadata.clone());
        match &metadata {
            Some(metadata) => self.roster.note_response(address, metadata),
            None => _ = self.roster.note_failure(address, "no answer in time".to_owned()),
        }
        metadata
    }

    fn probe(&mut self) {
        for address in self.roster.ranked() {
            self.end_request(&address);
        }
    }

    /// Returns the topic id and the epoch that the node believes afterwards.
    fn refresh(&mut self) -> (u128, i32) {
        self.run(Lookup::default()).unwrap()
    }

    fn run(&mut self, mut lookup: Lookup) -> Result<(u128, i32), String> {
        let start = Instant::now();
        let mut now = start;
        let mut ends: Vec<(Instant, String)> = Vec::new();
        self.asked.clear();
        self.known = loop {
            match lookup.poll(&mut self.roster, &self.known, now) {
                Step::Ask(addresses) => {
                    for address in addresses {
                        let delay = self.brokers.get(address.as_str()).map_or(TIMEOUT, |(_, delay)| *delay);
                        ends.push((now + delay, address.clone()));
                        self.asked.push(address);
                    }
                    ends.sort();
                }
                Step::Wait(Some(until)) if until < ends[0].0 => now = until,
                Step::Wait(_) => {
                    let (end, address) = ends.remove(0);
                    now = end;
                    lookup.handle_outcome(&address, self.end_request(&address));
                }
                Step::Believe(metadata) => break metadata,
                Step::Fail(failure) => return Err(failure),
            }
        };
        self.took = now - start;
        let (id, partition) = self.known.partition("orders", 0).unwrap();
        Ok((id, partition.leader_epoch))
    }

    /// Returns the brokers to which new clients are sent.
    fn trusted(&self) -> Vec<String> {
        let [trusted, _] = self.roster.groups();
        trusted
    }
}

#[test]
fn a_healthy_cluster_costs_one_request_to_the_first_configured_broker() {
    let mut node = Node::running(&[B, A, C]);
    node.set(&[A, B, C], &view(&[1, 2, 3], 1, 6));
    assert_eq!(node.refresh(), (1, 6));
    assert_eq!(node.asked, [B]);
    assert_eq!(node.trusted(), [B, A, C]);
}

#[test]
fn a_broker_that_is_cut_off_is_avoided_until_it_is_back() {
    let mut node = Node::running(&[A, B]);
    node.set(&[B], &view(&[2], 1, 6));
    node.probe();
    assert_eq!(node.roster.standing(A), Standing::CutOff);
    assert_eq!(node.roster.groups(), [[B], [A]]);
    assert_eq!(node.refresh(), (1, 6));
    assert_eq!(node.asked, [B]);

    node.set(&[A, B], &view(&[1, 2], 1, 6));
    node.probe();
    assert_eq!(node.trusted(), [A, B]);
}

#[test]
fn one_current_broker_outweighs_two_that_are_cut_off() {
    let mut node = Node::running(&[A, B, C]);
    node.set(&[C], &view(&[3], 1, 6));
    node.probe();
    assert_eq!(node.refresh(), (1, 6));
    assert_eq!(node.trusted(), [C]);
}

#[test]
fn a_restarted_node_finds_the_current_brokers_through_one_that_is_cut_off() {
    for first in [A, ALIAS] {
        let mut node = Node::new(&[first]);
        node.set(&[A, ALIAS], &view(&[1, 2], 1, 5));
        node.set(&[B], &view(&[2], 1, 6));
        assert_eq!(node.refresh(), (1, 6));
        assert_eq!(node.roster.standing(A), Standing::CutOff);
        assert_eq!(node.trusted(), [B]);
    }
}

#[test]
fn a_slow_broker_is_not_replaced_by_one_that_is_cut_off() {
    let mut node = Node::running(&[A, B]);
    node.set(&[B], &view(&[2], 2, 0));
    node.probe();
    node.slow_down(B);
    assert_eq!(node.refresh(), (2, 0));
    node.roster.note_late(B);
    assert_eq!(node.roster.ranked(), [B, A]);
}

#[test]
fn a_single_broker_cannot_lower_an_epoch() {
    let mut node = Node::running(&[A, B]);
    node.set(&[A], &view(&[1, 2], 1, 4));
    assert_eq!(node.refresh(), (1, 5));
    assert_eq!(node.trusted(), [B]);

    node.brokers.remove(B);
    assert_eq!(node.refresh(), (1, 5), "not even if the other one is unreachable");

    node.set(&[A], &view(&[1, 2], 1, 5));
    node.refresh();
    assert_eq!(node.trusted(), [A]);
}

#[test]
fn a_broker_cannot_confirm_itself_through_an_alias() {
    let mut node = Node::new(&[ALIAS]);
    node.set(&[ALIAS, A, B], &view(&[1, 2], 1, 5));
    node.refresh();
    node.set(&[ALIAS, A], &view(&[1, 2], 1, 4));
    node.brokers.remove(B);
    assert_eq!(node.refresh(), (1, 5));
}

#[test]
fn two_lagging_brokers_do_not_outvote_a_slow_one() {
    let mut node = Node::running(&[A, B, C]);
    node.set(&[A, B], &view(&[1, 2, 3], 1, 4));
    node.slow_down(C);
    assert_eq!(node.refresh(), (1, 5));
}

#[test]
fn a_recreated_topic_begins_with_low_epochs() {
    let mut node = Node::running(&[A, B]);
    node.set(&[A, B], &view(&[1, 2], 2, 0));
    assert_eq!(node.refresh(), (2, 0));
    assert_eq!(node.trusted(), [A, B]);
}

#[test]
fn a_single_broker_cannot_bring_back_or_remove_a_topic() {
    let without_topic = Metadata { topics: HashMap::new(), ..view(&[1, 2, 3], 1, 5) };
    for old in [view(&[1, 2, 3], 9, 70), without_topic] {
        let mut node = Node::running(&[A, B, C]);
        node.set(&[A], &old);
        assert_eq!(node.refresh(), (1, 5));
        assert_eq!(node.trusted(), [B, C]);
    }
}

#[test]
fn a_restored_cluster_has_lower_epochs_on_all_brokers() {
    let mut node = Node::running(&[A, B, C]);
    node.set(&[A, B, C], &view(&[1, 2, 3], 1, 2));
    assert_eq!(node.refresh(), (1, 2));
    assert_eq!(node.trusted(), [A, B, C]);
}

#[test]
fn a_broker_that_has_missed_a_restore_loses_despite_its_epochs() {
    let mut node = Node::running(&[A, B, C]);
    node.set(&[B, C], &view(&[2, 3], 1, 2));
    node.probe();
    assert_eq!(node.refresh(), (1, 2));
    assert_eq!(node.trusted(), [B, C]);
}

#[test]
fn the_only_broker_of_a_cluster_is_always_believed() {
    for addresses in [&[A][..], &[ALIAS], &[ALIAS, A]] {
        let mut node = Node::new(addresses);
        for (id, epoch) in [(1, 5), (1, 2), (2, 0)] {
            node.set(addresses, &view(&[1], id, epoch));
            assert_eq!(node.refresh(), (id, epoch));
            assert!(!node.roster.standing(A).is_stale());
        }
    }
}

#[test]
fn epochs_decide_between_brokers_that_omit_each_other() {
    for bootstrap in [[A, B], [B, A]] {
        let mut node = Node::new(&bootstrap);
        node.set(&[A], &view(&[1], 1, 5));
        node.set(&[B], &view(&[2], 1, 5));
        node.refresh();
        assert_eq!([A, B].map(|address| node.roster.standing(address)), [Standing::Disputed; 2]);

        node.set(&[B], &view(&[2], 1, 6));
        assert_eq!(node.refresh(), (1, 6));
        assert_eq!(
            [A, B].map(|address| node.roster.standing(address)),
            [Standing::Behind, Standing::Current]
        );

        // The verdict holds when the epochs can no longer be compared.
        node.set(&[B], &view(&[2], 2, 0));
        assert_eq!([node.refresh(), node.refresh()], [(2, 0); 2]);
        assert_eq!(node.trusted(), [B]);
    }
}

#[test]
fn a_broker_that_is_cut_off_discredits_no_broker_that_joined_later() {
    let mut node = Node::running(&[A, B]);
    node.set(&[B, C], &view(&[2, 3], 1, 5));
    node.probe();
    node.refresh();
    assert_eq!([B, C].map(|address| node.roster.standing(address)), [Standing::Current; 2]);
}

#[test]
fn a_comparison_finds_a_listed_broker_whose_metadata_is_stuck() {
    let mut node = Node::running(&[A, B]);
    node.set(&[B], &view(&[1, 2], 1, 6));
    assert_eq!(node.run(Lookup::of_all_brokers()), Ok((1, 6)));
    assert_eq!(node.refresh(), (1, 6));
    assert_eq!(node.trusted(), [B]);
}

#[test]
fn a_silent_first_broker_delays_one_lookup_by_the_hedge_delay() {
    let mut restarted = Node::new(&[A, B]);
    restarted.set(&[B], &view(&[1, 2], 1, 5));
    for mut node in [Node::running(&[A, B]), restarted] {
        node.brokers.remove(A);
        node.refresh();
        assert!(node.took <= HEDGE_DELAY + PROMPT, "{:?}", node.took);
        node.refresh();
        assert_eq!(node.took, PROMPT);
        assert_eq!(node.roster.ranked(), [B, A]);
    }
}

#[test]
fn a_removed_broker_stays_last_if_it_is_configured_and_is_forgotten_otherwise() {
    let mut node = Node::new(&[A]);
    node.set(&[A, B, C], &view(&[1, 2, 3], 1, 5));
    node.refresh();
    node.brokers.clear();
    node.set(&[B], &view(&[2], 1, 6));
    node.probe();
    node.refresh();
    assert_eq!(node.roster.ranked(), [B, A]);
}

#[test]
fn a_lookup_fails_only_when_all_brokers_have() {
    let mut node = Node::running(&[A, B]);
    node.brokers.clear();
    assert_eq!(node.run(Lookup::default()), Err(format!("broker {A}: no answer in time")));
    node.set(&[B], &view(&[2], 1, 6));
    assert_eq!(node.refresh(), (1, 6));
}

#[test]
fn a_topic_that_a_broker_refuses_a_client_outdates_nothing() {
    let known = view(&[1], 1, 5);
    let refused = MetadataResponseTopic::default()
        .with_name(Some(TopicName("orders".into())))
        .with_error_code(ResponseError::TopicAuthorizationFailed.code());
    assert!(!known.is_outdated_by(&refused));
    assert!(known.is_outdated_by(&view(&[1], 2, 0).topics["orders"]));
}
