//! Selects the next step.

use std::cmp::Reverse;

use naming::NodeId;

use super::score::{self, Loads, Swap};
use super::{Action, Learner, Reason, Shard, Step, Stray, View};
use crate::ShardId;

/// The next step towards `replicas` voters in each group. Groups with more voters keep them. `None` if no
/// step improves the placement.
pub fn next_step(view: &View, replicas: usize) -> Option<Step> {
    if let Some(step) = view.shards.iter().find_map(|(id, shard)| retire(*id, shard)) {
        return Some(step);
    }
    // Finish the moves that were begun.
    for (id, shard) in view.shards.iter().filter(|(_, shard)| shard.is_able()) {
        for (node, learner) in &shard.learners {
            match learner {
                Learner::Foreign => {}
                Learner::Coming if view.here(*node) => return None,
                Learner::Ready if view.accepts(*node) => {
                    if let Some(step) = settle(view, replicas, *id, shard, *node) {
                        return Some(step);
                    }
                }
                _ => return Some(Step { shard: *id, action: Action::Drop(*node), reason: Reason::Leftover }),
            }
        }
    }
    let loads = Loads::of(view);
    let quiet = || view.shards.iter().filter(|(_, shard)| shard.is_able() && shard.learners.is_empty());
    let first =
        |step: &dyn Fn(ShardId, &Shard) -> Option<Step>| quiet().find_map(|(id, shard)| step(*id, shard));
    first(&|id, shard| replace(view, &loads, id, shard))
        .or_else(|| first(&|id, shard| grow(view, replicas, &loads, id, shard)))
        .or_else(|| {
            let swaps = quiet().flat_map(|(id, shard)| {
                candidates(view, shard)
                    .filter_map(|new| Some((*id, score::swap(view, &loads, *id, shard, new)?)))
            });
            let (shard, (_, swap)) =
                swaps.min_by_key(|(id, (rank, swap))| (*rank, *id, swap.old, swap.new))?;
            Some(Step { shard, action: Action::Add(swap.new), reason: swap.reason })
        })
        .or_else(|| {
            let leads = quiet().filter_map(|(id, shard)| Some((*id, lead(view, &loads, *id, shard)?)));
            let (shard, (_, node)) = leads.min_by_key(|(id, rank)| (*rank, *id))?;
            Some(Step { shard, action: Action::Lead(node), reason: Reason::Leaders })
        })
}

fn retire(id: ShardId, shard: &Shard) -> Option<Step> {
    let (node, _) = shard.strays.iter().find(|(_, stray)| **stray == Stray::Due)?;
    Some(Step { shard: id, action: Action::Retire(*node), reason: Reason::Leftover })
}

/// The nodes that could take a replica of the group.
fn candidates<'a>(view: &'a View, shard: &'a Shard) -> impl Iterator<Item = NodeId> + 'a {
    let has = |node: &NodeId| {
        shard.voters.contains(node) || shard.learners.contains_key(node) || shard.strays.contains_key(node)
    };
    let able = view.nodes.keys().copied().filter(|node| view.accepts(*node) && !shard.too_old.contains(node));
    able.filter(move |node| !has(node))
}

/// The best node to add, in place of `old` if given.
pub(super) fn best(view: &View, loads: &Loads, shard: &Shard, old: Option<NodeId>) -> Option<NodeId> {
    let pairs = |new: NodeId| score::pairs_after(view, &shard.voters, old, new);
    candidates(view, shard).min_by_key(|new| (pairs(*new), loads.replicas(*new), *new))
}

fn replace(view: &View, loads: &Loads, id: ShardId, shard: &Shard) -> Option<Step> {
    let old = dead(view, shard)?;
    let new = best(view, loads, shard, Some(old))?;
    Some(Step { shard: id, action: Action::Add(new), reason: Reason::Dead })
}

fn dead(view: &View, shard: &Shard) -> Option<NodeId> {
    shard.voters.iter().copied().find(|voter| view.gone(*voter))
}

fn grow(view: &View, replicas: usize, loads: &Loads, id: ShardId, shard: &Shard) -> Option<Step> {
    let possible = shard.voters.len() + candidates(view, shard).count();
    if !wants_more(replicas, shard, possible) {
        return None;
    }
    let new = best(view, loads, shard, None)?;
    Some(Step { shard: id, action: Action::Add(new), reason: Reason::Few })
}

/// Whether the group should have more voters. `possible` is the number of available nodes. An even number of
/// voters tolerates no more failures than the odd number before it.
fn wants_more(replicas: usize, shard: &Shard, possible: usize) -> bool {
    let most = possible.min(replicas);
    shard.voters.len() < most.saturating_sub(usize::from(most.is_multiple_of(2)))
}

/// The step for a learner that has caught up. `None` while a voter is silent.
fn settle(view: &View, replicas: usize, id: ShardId, shard: &Shard, node: NodeId) -> Option<Step> {
    let step = |(action, reason)| Step { shard: id, action, reason };
    let loads = Loads::of(view).without(node);
    if let Some(old) = dead(view, shard) {
        return leave(view, &loads, shard, Swap { old, new: node, reason: Reason::Dead }).map(step);
    }
    let possible = shard.voters.len() + 1 + candidates(view, shard).count();
    if wants_more(replicas, shard, possible) {
        return Some(step((Action::Promote { node, instead_of: None }, Reason::Few)));
    }
    if !score::is_healthy(view, shard) {
        return None;
    }
    match score::swap(view, &loads, id, shard, node) {
        Some((_, swap)) => leave(view, &loads, shard, swap).map(step),
        None => Some(step((Action::Drop(node), Reason::Leftover))),
    }
}

/// Swaps the voter and the learner. If the voter is the leader, transfers the leadership first.
fn leave(view: &View, loads: &Loads, shard: &Shard, swap: Swap) -> Option<(Action, Reason)> {
    if shard.leader != Some(swap.old) {
        return Some((Action::Promote { node: swap.new, instead_of: Some(swap.old) }, swap.reason));
    }
    let others = shard.voters.iter().copied().filter(|voter| *voter != swap.old);
    let able = others.filter(|voter| view.here(*voter) && shard.current.contains(voter));
    let next = able.min_by_key(|voter| (loads.leads(*voter), *voter))?;
    Some((Action::Lead(next), swap.reason))
}

/// The voter that should lead the group, with the number of groups that its leader leads too many.
fn lead(view: &View, loads: &Loads, id: ShardId, shard: &Shard) -> Option<(Reverse<usize>, NodeId)> {
    let leader = shard.leader.filter(|_| id != ShardId::FIRST)?;
    let able =
        shard.voters.iter().copied().filter(|voter| view.here(*voter) && shard.current.contains(voter));
    let surplus = |voter: NodeId| loads.leads(leader).saturating_sub(loads.leads(voter));
    let best = able.max_by_key(|voter| (surplus(*voter), Reverse(*voter)))?;
    (surplus(best) >= 2).then_some((Reverse(surplus(best)), best))
}
