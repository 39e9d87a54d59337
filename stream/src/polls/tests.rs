use super::*;

/// A partition and an offset.
type At = (i32, i64);

impl Read for At {
    fn position(&self) -> Position {
        (Log { topic: 1, partition: self.0, epoch: 0, committed: false, view: 0 }, self.1)
    }

    fn at(&self, offset: i64) -> Self {
        (self.0, offset)
    }
}

const BOTH: [At; 2] = [(0, 5), (1, 5)];

/// A planner with a fake clock.
struct Node {
    polls: Polls<At>,
    now: Instant,
}

impl Node {
    /// Returns a node that has read [`BOTH`] to their ends a while ago.
    fn new() -> Self {
        let mut node = Self { polls: Polls::default(), now: Instant::now() };
        let first = node.poll(&BOTH, 1);
        node.answer(first, &[]);
        node.now += LINGER;
        node
    }

    fn plan(&mut self, reads: &[At], mut demand: Demand) -> Plan<At> {
        let asks: Vec<_> =
            reads.iter().map(|&read| Ask { read, is_urgent: false, is_guest: false }).collect();
        self.polls.plan(&asks, &mut demand, self.now, |_| true)
    }

    fn demand(&self, min_bytes: u64) -> Demand {
        Demand::new(min_bytes, MAX_WAIT, self.now)
    }

    /// Returns the only new request for the reads.
    fn poll(&mut self, reads: &[At], min_bytes: u64) -> Poll<At> {
        let mut polls = self.plan(reads, self.demand(min_bytes)).polls;
        assert_eq!(polls.len(), 1);
        polls[0].reads.sort_unstable();
        polls.remove(0)
    }

    /// Answers with a record of 100 bytes for each partition in `grown`.
    fn answer(&mut self, poll: Poll<At>, grown: &[i32]) {
        let advance = |(partition, offset): &At| {
            let records = grown.contains(partition);
            Some(Advance {
                next: offset + i64::from(records),
                bytes: 100 * u64::from(records),
                is_behind: false,
            })
        };
        let advances: Vec<_> = poll.reads.iter().map(advance).collect();
        self.polls.finish(poll, &advances, self.now);
    }
}

#[test]
fn a_session_reads_all_partitions_that_are_still_wanted() {
    let mut node = Node::new();
    let first = node.poll(&BOTH, 1);
    node.answer(first, &[1]);
    let second = node.poll(&[(0, 5)], 1);
    assert!(second.session.is_some() && second.reads == [(0, 5), (1, 6)]);
    assert!(node.plan(&[(1, 6)], node.demand(1)).polls.is_empty());
    node.answer(second, &[]);
    node.now += LINGER;
    let third = node.poll(&[(0, 5)], 1);
    assert_eq!(third.reads, [(0, 5)]);
    assert!(node.polls.expire(node.now + IDLE).is_empty(), "a request is in flight");
    node.answer(third, &[]);
    assert!(node.polls.expire(node.now + IDLE).len() == 1 && node.polls.is_empty());
}

#[test]
fn backlogs_do_not_wait_for_the_session_or_move_it() {
    let mut node = Node::new();
    let long = node.poll(&BOTH, 1);
    let polls = node.plan(&[(0, 1), (0, 2), (0, 2)], node.demand(1)).polls;
    assert!(polls.len() == 2 && polls.iter().all(|poll| poll.session.is_none()));
    node.answer(long, &[]);
    polls.into_iter().for_each(|poll| node.answer(poll, &[0]));
    assert_eq!(node.poll(&[(1, 5)], 1).reads, BOTH);
}

#[test]
fn a_member_leaves_if_it_fails_or_stays_behind() {
    let mut node = Node::new();
    for round in 0..=MAX_BEHIND {
        let offset = 5 + i64::from(round);
        let poll = node.poll(&[(0, offset)], 1);
        assert_eq!(poll.session.is_some(), round < MAX_BEHIND);
        node.polls.finish(poll, &[Some(Advance { next: offset + 1, bytes: 1, is_behind: true })], node.now);
    }
    let mut node = Node::new();
    let poll = node.poll(&BOTH, 1);
    node.polls.finish(poll, &[None, None], node.now);
    assert!(node.poll(&BOTH, 1).session.is_none());
}

#[test]
fn a_new_partition_is_read_at_once_and_joins_a_busy_session() {
    let mut node = Node::new();
    let long = node.poll(&BOTH, 1);
    let first = node.poll(&[(0, 5), (2, 0)], 1);
    assert!(first.session.is_none() && first.reads == [(2, 0)]);
    node.answer(first, &[]);
    let second = node.poll(&[(2, 0)], 1);
    node.answer(long, &[]);
    assert_eq!(node.poll(&BOTH, 1).reads.len(), 3);
    node.answer(second, &[2]);
    let plan = node.plan(&[(2, 1)], node.demand(1));
    assert!(plan.polls.is_empty() && plan.awaited == [(2, 0).position()]);
}

#[test]
fn unrelated_consumers_have_their_own_sessions() {
    let mut node = Node::new();
    let first = node.poll(&[(2, 0)], 1);
    node.answer(first, &[]);
    let polls = [node.poll(&[(2, 0)], 1), node.poll(&BOTH, 1000)];
    assert!(polls.iter().all(|poll| poll.session.is_some()) && polls[1].terms.min_bytes == 1000);
    polls.into_iter().for_each(|poll| node.answer(poll, &[]));
    assert_eq!(node.poll(&[(0, 5), (2, 0)], 1).reads.len(), 3);
}

#[test]
fn a_request_suits_the_consumers_that_are_about_to_ask_again() {
    let mut node = Node::new();
    let first = node.poll(&BOTH, 1000);
    assert_eq!(first.terms, Terms { min_bytes: 1000, deadline: node.now + MAX_WAIT });
    node.now += MAX_WAIT / 2;
    let (joined, deadline) = (node.plan(&BOTH, node.demand(1000)), node.now + MAX_WAIT);
    assert!(joined.polls.is_empty() && joined.is_held);
    node.now += MAX_WAIT * 3 / 4;
    node.answer(first, &[1]);
    assert_eq!(node.poll(&[(0, 5)], 1000).terms, Terms { min_bytes: 900, deadline });
}

#[test]
fn consumers_of_an_idle_topic_share_a_request_whatever_their_deadlines() {
    let mut node = Node::new();
    let first = node.poll(&BOTH, 1000);
    node.now += MAX_WAIT;
    node.answer(first, &[]);
    let second = node.poll(&BOTH, 1000);
    assert_eq!(second.terms.min_bytes, 1000, "a single consumer keeps its terms");
    node.now += MAX_WAIT / 2;
    let other = node.demand(1000);
    assert!(node.plan(&BOTH, other).polls.is_empty());
    node.now += MAX_WAIT / 2;
    node.answer(second, &[]);
    let third = node.plan(&BOTH, other).polls.remove(0);
    assert_eq!(third.terms, Terms::first_record(false, node.now));
    assert!(node.plan(&BOTH, node.demand(1000)).polls.is_empty());
    node.answer(third, &[1]);
    assert_eq!(node.poll(&[(0, 5)], 1000).terms.min_bytes, 900);
}

#[test]
fn no_consumer_waits_for_the_bytes_or_the_deadline_of_another() {
    for (min_bytes, max_wait) in [(1, MAX_WAIT), (999, MAX_WAIT), (1000, MAX_WAIT / 2)] {
        let mut node = Node::new();
        let held = node.poll(&BOTH, 1000);
        let mut plan = node.plan(&BOTH, Demand::new(min_bytes, max_wait, node.now));
        assert!(!plan.is_held && plan.polls[0].terms.min_bytes == 1);
        node.answer(plan.polls.remove(0), &[]);
        node.answer(held, &[]);
        node.now += LINGER;
        assert_eq!(node.poll(&BOTH, 1000).terms.min_bytes, 1, "the session backs off");
    }
}

#[test]
fn records_from_several_requests_are_not_held_back() {
    let mut node = Node::new();
    let polls = node.plan(&[(0, 5), (2, 0)], node.demand(1000)).polls;
    assert!(polls.len() == 2 && polls.iter().all(|poll| poll.terms.min_bytes == 1));
}
