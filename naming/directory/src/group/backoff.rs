//! Lengthens the election timeout while elections fail.
//!
//! A vote needs two syncs in a row: the candidate's and the voter's. On slow disks they take longer than the election timeout, so
//! each candidate would give up before its votes arrive.

/// Maximum number of doublings. The server's timeout of 200 to 400 ms grows to between 3.2 and 6.4 s.
const MAX_DOUBLINGS: u32 = 4;
/// Maximum factor for the election timeout.
pub(super) const MAX_FACTOR: usize = 1 << MAX_DOUBLINGS;

/// Counts the elections since a member last knew a leader.
#[derive(Debug)]
pub(super) struct ElectionBackoff {
    term: u64,
    elections: u32,
}

impl ElectionBackoff {
    pub(super) fn new(term: u64) -> Self {
        Self { term, elections: 0 }
    }

    /// Notes the member's term, and whether it knows that term's leader. A pre-vote begins no term, so a partition does not lengthen
    /// the timeout.
    pub(super) fn observe(&mut self, term: u64, has_leader: bool) {
        if has_leader {
            self.elections = 0;
        } else if term != self.term {
            self.elections = self.elections.saturating_add(1);
        }
        self.term = term;
    }

    /// Returns the factor for the election timeout. It is 1 for the first election, so a split vote is repeated without delay.
    pub(super) fn factor(&self) -> usize {
        1 << self.elections.saturating_sub(1).min(MAX_DOUBLINGS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_doubles_with_each_failed_election_until_there_is_a_leader() {
        let mut backoff = ElectionBackoff::new(7);
        let mut factor = |term, has_leader| {
            backoff.observe(term, has_leader);
            backoff.factor()
        };
        let factors = [7, 8, 8, 9, 9, 50, 51, 52, 53].map(|term| factor(term, false));
        assert_eq!(factors, [1, 1, 1, 2, 2, 4, 8, 16, 16]);
        assert_eq!(factor(53, true), 1);
        assert_eq!(factor(54, false), 1);
    }
}
