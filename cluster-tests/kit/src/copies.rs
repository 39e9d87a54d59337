//! The history of the directory's clients, and its check for linearizability.
//!
//! Linearizability is local (Herlihy and Wing), so each name is checked separately. A name has one content while any node holds a
//! copy. If each publication has a content of its own, a read tells which write it has seen.

use std::collections::{BTreeMap, BTreeSet};

use crate::linearizability::{Interval, Model, Verdict, search};

/// The limit for steps in the check of one name.
const BUDGET: u64 = 20_000_000;

/// The content that each holder of a name has.
pub type Copies = BTreeMap<u64, u64>;

/// A request about one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Operation {
    Publish { node: u64, content: u64 },
    Withdraw { node: u64 },
    Read,
}

/// The answer to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The number of added or removed copies.
    Changed(u64),
    /// The result of a read.
    Found(Copies),
}

/// An operation, and its outcome if the client knows it.
type Step = (Operation, Option<Outcome>);

struct Name;

impl Model for Name {
    type State = Copies;
    type Operation = Step;

    fn initial(&self) -> Copies {
        Copies::new()
    }

    fn step(&self, copies: &Copies, (operation, seen): &Step) -> Option<Copies> {
        let mut next = copies.clone();
        let expected = match *operation {
            Operation::Publish { content, .. } if copies.values().any(|old| *old != content) => {
                Outcome::Changed(0)
            }
            Operation::Publish { node, content } => {
                Outcome::Changed(next.insert(node, content).is_none().into())
            }
            Operation::Withdraw { node } => Outcome::Changed(next.remove(&node).is_some().into()),
            Operation::Read => Outcome::Found(copies.clone()),
        };
        seen.as_ref().is_none_or(|seen| *seen == expected).then_some(next)
    }
}

/// The id of an open call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallId(usize);

/// All operations of the clients. Names are numbers, and times have any unit.
#[derive(Debug, Default)]
pub struct History {
    calls: Vec<(usize, Interval<Step>)>,
}

impl History {
    /// Notes the start of an operation. If it never returns, it may take effect at any later time.
    pub fn call(&mut self, now: u64, name: usize, operation: Operation) -> CallId {
        self.calls.push((name, Interval { operation: (operation, None), called: now, returned: None }));
        CallId(self.calls.len() - 1)
    }

    /// Notes the end of an operation.
    pub fn returned(&mut self, now: u64, call: CallId, outcome: Outcome) {
        let interval = &mut self.calls[call.0].1;
        interval.returned = Some(now);
        interval.operation.1 = Some(outcome);
    }

    /// The number of completed operations.
    pub fn answered(&self) -> usize {
        self.calls.iter().filter(|(_, call)| call.returned.is_some()).count()
    }

    /// Checks all names.
    ///
    /// # Errors
    /// If no order of a name's operations explains their outcomes, or if the search takes too long.
    pub fn check(&self) -> Result<(), String> {
        let names: BTreeSet<usize> = self.calls.iter().map(|(name, _)| *name).collect();
        names.into_iter().try_for_each(|name| self.check_name(name))
    }

    fn check_name(&self, name: usize) -> Result<(), String> {
        let calls =
            self.calls.iter().filter(|(of, call)| *of == name && call.operation != (Operation::Read, None));
        let calls: Vec<_> = calls.map(|(_, call)| call.clone()).collect();
        match search(&Name, &calls, BUDGET) {
            Verdict::Linearizable => Ok(()),
            Verdict::Undecided => Err(format!("name {name}: no verdict in {BUDGET} steps")),
            Verdict::Violation { longest, stuck } => {
                let shown = longest.iter().rev().take(20).rev().chain([&stuck]);
                let lines: Vec<String> = shown.map(|call| format!("\n  {:?}", calls[*call])).collect();
                Err(format!("name {name} is not linearizable; the last does not fit:{}", lines.concat()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_linearizable(steps: &[Step]) -> bool {
        let mut history = History::default();
        for ((operation, outcome), now) in steps.iter().cloned().zip((0..).step_by(2)) {
            let call = history.call(now, 0, operation);
            if let Some(outcome) = outcome {
                history.returned(now + 1, call, outcome);
            }
        }
        history.check().is_ok()
    }

    #[test]
    fn lost_writes_and_stale_reads_are_noticed() {
        let publish = |content, added: Option<u64>| {
            (Operation::Publish { node: 1, content }, added.map(Outcome::Changed))
        };
        let read = |content| (Operation::Read, Some(Outcome::Found([(1, content)].into())));
        let miss = || (Operation::Read, Some(Outcome::Found(Copies::new())));
        let withdraw = (Operation::Withdraw { node: 1 }, Some(Outcome::Changed(1)));
        assert!(is_linearizable(&[publish(5, Some(1)), publish(6, Some(0)), read(5)]));
        assert!(is_linearizable(&[publish(5, None), miss(), read(5)]), "late");
        assert!(!is_linearizable(&[publish(5, Some(1)), miss()]), "lost");
        assert!(!is_linearizable(&[publish(5, Some(0))]), "executed twice");
        assert!(!is_linearizable(&[publish(5, Some(1)), withdraw, publish(6, Some(1)), read(5)]), "stale");
    }
}
