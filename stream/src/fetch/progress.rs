//! Drives the pending responses, and decides when each of them leaves.

use std::time::{Duration, Instant};

use super::consumer::Consumer;
use super::response::{Delivery, PendingResponse};
use super::{Action, ConsumerId, CursorId, Fetcher};

/// Maximum time for which a response waits for facts that a broker would have at once, even if the consumer wants to wait less.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Maximum time between two looks at a pending response. It is also the longest wait of a response that has a refused partition.
pub(super) const TICK: Duration = Duration::from_millis(500);

impl Fetcher {
    /// Returns the time for the next call of [`Self::handle_timeout`], or `None` if the consumer has no pending response.
    pub fn next_timeout(&self, id: ConsumerId, now: Instant) -> Option<Instant> {
        let response = self.consumers.get(&id)?.response.as_ref()?;
        let deadline = response.demand.deadline;
        Some(if now < deadline { deadline.min(now + TICK) } else { now + TICK })
    }

    /// Looks at a pending response again.
    pub fn handle_timeout(&mut self, id: ConsumerId, now: Instant) {
        for cursor in self.pollers.cancel_throttled(id, now) {
            self.wake(cursor, None);
        }
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.wake_unfinished();
        }
        self.runnable.insert(id);
        self.run(now);
        if let Some(response) = self.consumers.get_mut(&id).and_then(|consumer| consumer.response.as_mut())
            && now >= response.begun + TICK
        {
            response.copy_records();
        }
    }

    pub(super) fn wake(&mut self, (id, partition): CursorId, delivery: Option<Delivery>) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        consumer.wake(partition, delivery, &mut self.pollers);
        self.runnable.insert(id);
    }

    /// Makes all progress that is possible now.
    pub(super) fn run(&mut self, now: Instant) {
        for id in std::mem::take(&mut self.runnable) {
            let Some(mut consumer) = self.consumers.remove(&id) else { continue };
            if let Some(mut response) = consumer.response.take() {
                let is_done = self.fill_response(&mut consumer, &mut response, now)
                    // Without room for its records it waits only for a poller that has paused, because its end may be old.
                    || !(response.try_reserve(&self.budget) || self.pollers.is_awaited_by(id, None));
                if std::mem::take(&mut response.has_yielded) && !is_done {
                    self.outbox.actions.push_back(Action::Resume(id));
                }
                consumer.response = Some(response);
                if is_done
                    && let Some(response) = consumer.finish_response(&self.cache, &mut self.pollers, now)
                {
                    self.outbox.actions.push_back(Action::Respond(id, response));
                }
            }
            self.consumers.insert(id, consumer);
        }
    }

    /// Returns whether the response leaves now.
    fn fill_response(
        &mut self,
        consumer: &mut Consumer,
        response: &mut PendingResponse,
        now: Instant,
    ) -> bool {
        let needs = self.advance_cursors(consumer, response, now);
        let is_complete = response.is_complete(consumer.cursor_count);
        let deadline = response.demand.deadline;
        let is_due = is_complete || now >= deadline;
        self.start_reads(consumer, response, needs, is_due, now);
        // Even a response that is complete polls, so that cached records of one partition do not starve the others.
        let is_first_look = now == response.begun;
        if is_first_look || !is_due || self.pollers.has_paused_before(consumer.id, response.begun) {
            self.pollers.poll_for(consumer.id, response.demand, &mut self.outbox, now);
        }
        if !is_due {
            return false;
        }
        // Records that a server has held back arrive a round trip after the deadline, as they would without the node.
        let awaits_a_poll = self.pollers.is_awaited_by(consumer.id, (!is_complete).then_some(deadline));
        let latest = (response.begun + MAX_DELAY).max(deadline + TICK);
        now >= latest || !(response.awaits_a_read() || awaits_a_poll)
    }
}
