//! Lets the downtime of a node advance while the directory has no leader. The directory's own clock stands still then.

use std::collections::BTreeMap;
use std::time::Duration;

use naming::NodeId;
use naming_directory_part::registry::Registered;
use tokio::time::Instant;

/// The nodes that are down, each with the first sight of it that gives the longest downtime.
#[derive(Default)]
pub(super) struct Downtimes(BTreeMap<NodeId, (Registered, Instant)>);

impl Downtimes {
    /// Raises each `down_for_s` to what an earlier sight of the same registration implies.
    pub(super) fn advance(&mut self, registrations: &mut BTreeMap<NodeId, Registered>, now: Instant) {
        let mut earlier = std::mem::take(&mut self.0);
        for (node, registered) in registrations {
            let Some(seconds) = registered.down_for_s else { continue };
            let downtime = |(sight, time): &(Registered, Instant)| {
                Duration::from_secs(sight.down_for_s.unwrap_or(0)).saturating_add(now - *time).as_secs()
            };
            let sight = earlier
                .remove(node)
                .filter(|sight| sight.0.node == registered.node && downtime(sight) >= seconds);
            let sight = sight.unwrap_or_else(|| (registered.clone(), now));
            registered.down_for_s = Some(downtime(&sight));
            self.0.insert(*node, sight);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downtime_advances_while_the_directory_stands_still() {
        let mut downtimes = Downtimes::default();
        let start = Instant::now();
        for (after_s, down_for_s, expected) in [
            (0, Some(8), Some(8)),
            (5, Some(8), Some(13)),
            (6, Some(60), Some(60)),
            (7, None, None),
            (8, Some(1), Some(1)),
        ] {
            let mut registrations =
                BTreeMap::from([(NodeId::FIRST, Registered { down_for_s, ..Registered::default() })]);
            downtimes.advance(&mut registrations, start + Duration::from_secs(after_s));
            assert_eq!(registrations[&NodeId::FIRST].down_for_s, expected, "after {after_s} s");
        }
    }
}
