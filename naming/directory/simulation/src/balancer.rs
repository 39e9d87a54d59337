//! Runs the product's balancer on each node that believes that it leads the first shard. Its requests arrive some time after its
//! survey, which may be outdated by then. Several balancers may be active at the same time.

use std::time::Duration;

use naming::NodeId;
use naming_directory::balance::{self, Step};
use naming_directory_client::balance::{Observer, StepRequest, Survey};
use naming_directory_transport::{control, wire};

use crate::host::Host;
use crate::world::{Event, Micros, Shard, World};
use crate::{faults, start};

/// The number of racks.
const RACKS: u64 = 3;
/// The longest time between a survey and its request.
const MAX_DELAY_MICROS: usize = 300_000;
/// A balancer's clock runs so many times faster than its node's, so that its timeouts fit into a run.
const CLOCK_SPEEDUP: u32 = 30;
/// The time on that clock after which a silent voter is replaced. The guess is always wrong, because each node returns.
const REPLACE_AFTER: Duration = Duration::from_secs(5);

/// A balancer's decision.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    balancer: NodeId,
    step: Step,
    request: StepRequest,
}

/// Lets each balancer survey the nodes and decide.
pub(crate) fn look(world: &mut World) {
    for node in world.ctx.settings.nodes.clone() {
        let Some(host) = world.hosts.get_mut(&node) else { continue };
        if host.live(Shard(0)).is_some_and(|live| live.replica.group().term_led().is_some()) {
            decide(world, node);
        } else {
            host.observer = None;
        }
    }
}

fn decide(world: &mut World, balancer: NodeId) {
    let survey = survey(world, balancer);
    let replicas = *world.ctx.random.pick(&[3, 3, 5]);
    let Some(host) = world.hosts.get_mut(&balancer) else { return };
    let now = clock(host, world.ctx.now);
    let observer = host.observer.get_or_insert_with(|| Observer::new(Some(REPLACE_AFTER)));
    let view = observer.view(&survey, now);
    let Some(step) = balance::next_step(&view, replicas) else { return };
    let request = observer.request(&view, step.shard, step.action);
    let delay = world.ctx.random.below(MAX_DELAY_MICROS) as Micros;
    world.ctx.after(delay, Event::Balance(Plan { balancer, step, request }));
}

fn survey(world: &mut World, balancer: NodeId) -> Survey {
    let nodes = world.ctx.settings.nodes.clone();
    let answers = start::describe_all(world, balancer, nodes);
    let mut survey = Survey { answers, ..Survey::default() };
    // A node registers once it takes part in the directory or may be added to it.
    for host in world.hosts.values().filter(|host| host.up) {
        if host.beginning.as_ref().is_none_or(|beginning| beginning.waiting().joins) {
            let rack = format!("r{}", host.id.get() % RACKS).parse().unwrap_or_default();
            survey.registered.insert(host.id, rack);
        }
    }
    survey
}

/// Delivers the request of a decision.
pub(crate) fn act(world: &mut World, plan: &Plan) -> Result<(), String> {
    let Step { shard: id, action, reason } = plan.step;
    let shard = Shard::of(id);
    let receiver = match plan.request {
        StepRequest::Retire { node, .. } => Some(node),
        _ => faults::leader(world, shard),
    };
    let Some(host) = receiver.and_then(|node| world.hosts.get_mut(&node)) else { return Ok(()) };
    let Some(live) = host.live(shard) else { return Ok(()) };
    let is_done = match &plan.request {
        StepRequest::TransferLeader(to) => {
            control::transfer_leader(&mut live.replica, wire::TransferLeader { to: to.get() }).is_ok()
        }
        StepRequest::ChangeMembers(change) => control::change_members(&mut live.replica, change).is_ok(),
        StepRequest::Retire { through, .. } => host.retire(shard, *through, &mut world.ctx),
    };
    host.drive(shard, &mut world.ctx)?;
    if !is_done {
        return Ok(());
    }
    match plan.request {
        StepRequest::Retire { .. } => world.ctx.tally.retired += 1,
        _ => world.ctx.tally.balanced += 1,
    }
    world.ctx.note(|| format!("shard {}: {action}: {reason}", shard.0));
    let Some(host) = world.hosts.get_mut(&plan.balancer) else { return Ok(()) };
    let now = clock(host, world.ctx.now);
    if let Some(observer) = &mut host.observer {
        observer.note(id, action, now);
    }
    Ok(())
}

fn clock(host: &Host, now: Micros) -> Duration {
    host.clock(now) * CLOCK_SPEEDUP
}
