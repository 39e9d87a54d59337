//! Counts the responses of brokers and peers, and the sources of filter jobs, in the node's budget.
//!
//! While the budget is used up, they take turns in lanes. Each server and each view has lanes of its own, so one that hangs stops no other.
//! The holder of a permit never waits for another permit of these lanes, nor for one of a response to a client.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::FetchRequest;
use node_budget::{Budget, Lane, PIECE_BYTES, Permit, Priority};
use parking_lot::Mutex;
use stream::fetch::Server;
use tokio::time::timeout;

/// A request has stalled if its response has not begun after this time.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of buffers that each lane may have beside the budget.
const SLOTS: usize = 4;
/// A backlog request counts with at least this many bytes, and asks for no more in a slot. A single batch can be as long by default.
const TURN_BYTES: u64 = 1 << 20;

/// The work that shares a lane.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Work {
    /// Long polls, which must not wait behind backlogs.
    Poll(Server),
    /// Backlog requests on the connections of clients. No filter job takes over their permits.
    ClientBacklog(Server),
    /// Backlog requests on the node's connections.
    NodeBacklog(Server),
    /// The filter jobs of the view with this id.
    Filter(u64),
}

/// The lanes of all work.
pub(crate) struct Buffers {
    budget: Budget,
    lanes: Mutex<HashMap<Work, Arc<Lane>>>,
}

impl Buffers {
    pub(crate) fn new(budget: &Budget) -> Self {
        Self { budget: budget.clone(), lanes: Mutex::default() }
    }

    /// Returns the lane of some work. The caller must keep it as long as its permits.
    pub(crate) fn lane(&self, work: Work) -> Arc<Lane> {
        let mut lanes = self.lanes.lock();
        Arc::clone(lanes.entry(work).or_insert_with(|| Arc::new(Lane::new(&self.budget, SLOTS))))
    }

    /// Removes the lanes that nobody uses.
    pub(crate) fn expire(&self) {
        self.lanes.lock().retain(|_, lane| Arc::strong_count(lane) > 1);
    }

    /// Returns a buffer for the response to a backlog request, unless that needs waiting. Lowers the request's limit to half of what is free.
    pub(crate) fn try_acquire(&self, lane: &Arc<Lane>, request: &mut FetchRequest) -> Option<ResponseBuffer> {
        let allowed = TURN_BYTES.max(self.budget.available(Priority::Speed) / 2);
        let permit = lane.try_acquire(max_response_bytes(request).clamp(TURN_BYTES, allowed))?;
        lower_limit(request, if matches!(permit, Permit::Slot(_)) { TURN_BYTES } else { allowed });
        Some(ResponseBuffer::new(Arc::clone(lane), Some(permit)))
    }
}

/// The right to receive one response.
pub(crate) struct ResponseBuffer {
    lane: Arc<Lane>,
    state: Mutex<BufferState>,
}

struct BufferState {
    permit: Option<Permit>,
    has_begun: bool,
}

impl ResponseBuffer {
    fn new(lane: Arc<Lane>, permit: Option<Permit>) -> Self {
        Self { lane, state: Mutex::new(BufferState { permit, has_begun: false }) }
    }

    /// Returns a buffer that counts only once its response begins.
    pub(crate) fn on_arrival(lane: Arc<Lane>) -> Self {
        Self::new(lane, None)
    }

    /// Waits for the turn of a backlog request, and lowers its limit.
    pub(crate) async fn acquire(lane: Arc<Lane>, request: &mut FetchRequest) -> Self {
        lower_limit(request, TURN_BYTES);
        let permit = lane.acquire(TURN_BYTES).await;
        Self::new(lane, Some(permit))
    }

    /// Waits until a response of `len` bytes may be read from its socket.
    pub(crate) async fn admit(&self, len: usize) {
        if !self.begin(len as u64) && len > PIECE_BYTES {
            let permit = self.lane.acquire(len as u64).await;
            self.state.lock().permit = Some(permit);
        }
    }

    /// Fits the permit to a response of `len` bytes. Returns `false` if there is none, or if it was too small and has been returned.
    fn begin(&self, len: u64) -> bool {
        let mut state = self.state.lock();
        state.has_begun = true;
        if let Some(Permit::Reserved(reservations)) = &mut state.permit {
            // The limit of a request leaves out the fields around the records.
            if len > reservations[0].bytes() + PIECE_BYTES as u64 {
                state.permit = None;
            } else {
                reservations.iter_mut().for_each(|reservation| reservation.shrink_to(len));
            }
        }
        state.permit.is_some()
    }

    /// Waits for a response that calls [`Self::admit`]. If it stalls, others get the permit meanwhile.
    pub(crate) async fn release_if_stalled<T>(&self, response: impl Future<Output = T>) -> T {
        let mut response = pin!(response);
        if let Ok(outcome) = timeout(STALL_TIMEOUT, &mut response).await {
            return outcome;
        }
        {
            let mut state = self.state.lock();
            if !state.has_begun {
                state.permit = None;
            }
        }
        response.await
    }

    /// Returns the credit for the filter jobs of a response with `bytes` of records.
    pub(crate) fn credit(self: Arc<Self>, bytes: usize) -> Credit {
        let has_permit = self.state.lock().permit.is_some();
        Credit { bytes: if has_permit { bytes } else { 0 }, buffer: self }
    }
}

/// Lets the filter jobs that a response starts take over its permit. Otherwise they would have to drop the records, and read them again.
pub(crate) struct Credit {
    buffer: Arc<ResponseBuffer>,
    /// The bytes of sources that the permit still covers.
    bytes: usize,
}

impl Credit {
    /// Returns the buffer that a job has to keep, if the credit covers its source.
    pub(crate) fn take(&mut self, source_bytes: usize) -> Option<Arc<ResponseBuffer>> {
        self.bytes = self.bytes.checked_sub(source_bytes)?;
        Some(Arc::clone(&self.buffer))
    }
}

fn lower_limit(request: &mut FetchRequest, bytes: u64) {
    request.max_bytes = request.max_bytes.min(bytes.try_into().unwrap_or(i32::MAX));
}

/// Returns the bytes that the listed partitions of a request can bring, unless a batch is longer than the limits.
pub(crate) fn max_response_bytes(request: &FetchRequest) -> u64 {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let sum: i64 = partitions.map(|partition| i64::from(partition.partition_max_bytes)).sum();
    sum.min(request.max_bytes.into()).try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;
    use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns a request for 24 partitions, with the default limits of Java's consumer.
    fn request() -> FetchRequest {
        let partitions = vec![FetchPartition::default().with_partition_max_bytes(1 << 20); 24];
        let topic = FetchTopic::default().with_partitions(partitions);
        FetchRequest::default().with_max_bytes(50 << 20).with_topics(vec![topic])
    }

    fn backlog_of(broker: &str) -> Work {
        Work::NodeBacklog(Server::Broker(broker.into()))
    }

    /// Takes all buffers that a lane gives to 1,000 requests. Returns them, and the sum of the requests' limits.
    fn exhaust(buffers: &Buffers, lane: &Arc<Lane>) -> (Vec<ResponseBuffer>, u64) {
        let mut requested = 0;
        let take = |_| {
            let mut request = request();
            let buffer = buffers.try_acquire(lane, &mut request)?;
            requested += max_response_bytes(&request);
            Some(buffer)
        };
        ((0..1000).filter_map(take).collect(), requested)
    }

    #[tokio::test]
    async fn a_lone_request_keeps_its_limits_and_counts_with_its_response() {
        let budget = Budget::new(512 * MIB);
        let buffers = Buffers::new(&budget);
        let mut request = request();
        let buffer = buffers.try_acquire(&buffers.lane(backlog_of("a")), &mut request).unwrap();
        assert_eq!((request.max_bytes, budget.used()), (50 << 20, 24 * MIB));
        for len in [100_000, 30 * MIB] {
            buffer.admit(len as usize).await;
            assert_eq!(budget.used(), len);
        }
    }

    #[test]
    fn requests_beyond_the_budget_wait_only_for_their_own_lane() {
        let buffers = Buffers::new(&Budget::new(64 * MIB));
        let lane = buffers.lane(backlog_of("a"));
        let (_held, requested) = exhaust(&buffers, &lane);
        assert!(requested <= (48 + SLOTS as u64) * MIB, "{requested} bytes");
        buffers.expire();
        assert!(buffers.try_acquire(&buffers.lane(backlog_of("a")), &mut request()).is_none());
        assert!(buffers.try_acquire(&buffers.lane(backlog_of("b")), &mut request()).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_request_gives_up_its_slot_and_its_response_waits_for_another() {
        let buffers = Buffers::new(&Budget::new(0));
        let lane = buffers.lane(backlog_of("a"));
        let (held, _) = exhaust(&buffers, &lane);
        let (receiving, stalled) = (&held[0], &held[1]);
        receiving.admit(MIB as usize).await;
        for buffer in [receiving, stalled] {
            timeout(2 * STALL_TIMEOUT, buffer.release_if_stalled(pending::<()>())).await.unwrap_err();
        }
        let (next, _) = exhaust(&buffers, &lane);
        assert_eq!(next.len(), 1);
        let mut late_response = pin!(stalled.admit(MIB as usize));
        assert!(late_response.as_mut().now_or_never().is_none());
        drop(next);
        late_response.await;
    }

    #[test]
    fn jobs_keep_the_slot_of_their_response_for_as_many_bytes_as_it_had() {
        let buffers = Buffers::new(&Budget::new(0));
        let lane = buffers.lane(backlog_of("a"));
        let (mut held, _) = exhaust(&buffers, &lane);
        let mut credit = Arc::new(held.pop().unwrap()).credit(1000);
        let job = credit.take(600).unwrap();
        assert!(credit.take(600).is_none());
        drop(credit);
        assert!(lane.try_acquire(1).is_none());
        drop(job);
        assert!(lane.try_acquire(1).is_some());
    }
}
