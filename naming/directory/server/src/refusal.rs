//! The time in which a node [must not take part](crate::beginning). Its store is closed and its server is silent, so it cannot vote.
//!
//! The operator ends the cause on other nodes, with `remove-node` or `recover`. So the node keeps asking. The server then begins a new
//! life, which applies all rules for a new store again, as after a restart.

use std::ops::ControlFlow;

use crate::beginning::{Beginning, Refused, Step, Waiting};
use crate::driver::{Event, Events, Shared};

/// Waits until no answer refuses the node any more, or the node follows another directory. Breaks if the server must stop.
pub(crate) async fn wait_until_lifted(
    shared: &Shared,
    mut beginning: Beginning,
    refused: Refused,
    events: &mut Events,
) -> ControlFlow<()> {
    tracing::error!(error = %refused, "this node must not take part in the directory");
    shared.end.set(refused.into());
    let followed = shared.fence.followed();
    while shared.fence.followed() == followed {
        events.wait(1).await;
        match events.next() {
            Some(Event::Stop) => return ControlFlow::Break(()),
            Some(Event::Answers { answers, reply }) => {
                // `beginning` remembers earlier answers, so a node that falls silent goes on refusing.
                let Step::Refuse(refused) = beginning.round(&answers) else { break };
                let (Refused::Voter { by, .. } | Refused::Founder { by, .. } | Refused::Founding { by, .. }) =
                    refused;
                let waiting = Waiting { ask: [by].into(), joins: false, text: "it must not vote".to_owned() };
                // The caller may be gone.
                drop(reply.send(Some(waiting)));
            }
            _ => {}
        }
    }
    tracing::info!("this node is no longer refused, and asks the other nodes again");
    shared.end.lift_refusal();
    ControlFlow::Continue(())
}
