use super::*;

const OWN: DirectoryId = DirectoryId::founded(1);
const RESTORED: DirectoryId = DirectoryId { generation: 5, ..OWN };
const OTHER: DirectoryId = DirectoryId::founded(2);

fn node(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

fn started(followed: DirectoryId, replicas: Option<DirectoryId>) -> Affiliation {
    let mut affiliation = Affiliation::default();
    affiliation.open_store(Membership { followed: Some(followed), replicas });
    affiliation
}

/// Lets a server of `OTHER` answer, and returns whether its answer is accepted.
fn hears_rival(affiliation: &mut Affiliation, from: u64, now: Instant) -> bool {
    affiliation.receive(node(from), Channel::Response, Stamp::Serves(OTHER), now)
}

#[test]
fn a_superseded_server_is_silent_until_it_has_stopped_its_replicas() {
    let (mut voter, now) = (started(OWN, Some(OWN)), Instant::now());
    assert!(!voter.receive(node(2), Channel::Request, Stamp::Follows(RESTORED), now));
    assert_eq!((voter.server_stamp(), voter.report(true)), (None, None));
    assert!(voter.open_store(Membership { followed: Some(OWN), replicas: Some(OWN) }).is_superseded());
    assert_eq!(voter.server_stamp(), Some(Stamp::Follows(RESTORED)));
    assert!(!voter.receive(node(3), Channel::Raft, Stamp::Serves(OWN), now + 9 * SILENCE));
    assert_eq!(voter.conflict(now), Some(Conflict::Superseded { old: OWN, new: RESTORED }));
}

#[test]
fn a_running_node_moves_only_with_a_majority_of_its_members() {
    let (mut cache, now) = (started(OWN, None), Instant::now());
    cache.confirm(&[1, 2, 3].map(node), now);
    assert!(![1, 2].into_iter().any(|from| hears_rival(&mut cache, from, now)), "its lease still runs");
    let later = now + 9 * SILENCE;
    assert!(![1, 8, 9].into_iter().any(|from| hears_rival(&mut cache, from, later)), "it may be cut off");
    assert_eq!(cache.conflict(later), Some(Conflict::Rival { own: OWN, node: node(1), other: OTHER }));
    assert!(hears_rival(&mut cache, 2, later));
    assert_eq!((cache.followed(), cache.conflict(later)), (Some(OTHER), None));
}

#[test]
fn a_restarted_node_prefers_its_own_directory_and_a_voter_never_leaves_it() {
    for replicas in [None, Some(RESTORED)] {
        let (mut restarted, now) = (started(RESTORED, replicas), Instant::now());
        assert!(!hears_rival(&mut restarted, 9, now));
        assert!(restarted.receive(node(1), Channel::Response, Stamp::Serves(RESTORED), now));
        assert!(!hears_rival(&mut restarted, 9, now + SILENCE));
        assert_eq!(hears_rival(&mut restarted, 9, now + 2 * SILENCE), replicas.is_none());
    }
}

#[test]
fn senders_without_a_stamp_are_only_clients_of_a_restored_directory() {
    let accepted = |own| {
        Channel::ALL
            .map(|channel| started(own, Some(own)).receive(node(2), channel, Stamp::Missing, Instant::now()))
    };
    assert_eq!([DirectoryId::LEGACY, OWN].map(accepted), [[true; 3]; 2]);
    assert_eq!(accepted(RESTORED), Channel::ALL.map(|channel| channel == Channel::Request));
}

#[test]
fn an_upgraded_voter_learns_the_id_only_from_its_group() {
    let legacy = Some(DirectoryId::LEGACY);
    let (mut voter, now) = (started(DirectoryId::LEGACY, legacy), Instant::now());
    assert!(!hears_rival(&mut voter, 9, now));
    voter.receive(node(2), Channel::Raft, Stamp::Serves(OWN), now);
    let membership = voter.open_store(Membership { followed: legacy, replicas: legacy });
    assert_eq!(membership, Membership { followed: Some(OWN), replicas: Some(OWN) });
}
