//! A circuit breaker for connections to hosts that drop this node's packets.
//!
//! Only registry origins use it. containerd sends each request of a pull to its mirror, this node, first, and pulls directly only after a failure.
//! So a quick failure speeds up the pull. Clients of other origins have no such fallback, and a quick failure would only use up their retries.
//!
//! After a timeout, connections are still attempted, but requests wait only briefly for them. So a host that recovers is used at once.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quick_cache::sync::Cache;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::recent::Recent;

/// A connection attempt that fails after at least this time counts as a timeout, whatever its error.
/// A faster failure, such as a refused connection, hardly delays clients, so it does not open the breaker.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a host counts as *silent* after a connection attempt has timed out.
const SILENCE_TTL: Duration = Duration::from_secs(60);
/// Minimum time that a request waits for a connection to a silent host.
const MIN_WAIT: Duration = Duration::from_millis(100);
/// Maximum time that a request waits for a connection to a silent host.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent connection attempts to silent hosts. Further requests for these hosts fail at once.
const MAX_PROBES: usize = 64;
/// Maximum number of hosts that are remembered. A registry has a few: itself, its token server, its CDN, or a proxy.
const MAX_HOSTS: usize = 16;

/// The circuit breaker of one origin, with a connection history for each of its hosts.
pub(super) struct Breaker {
    hosts: Cache<String, Arc<Host>>,
    probes: Arc<Semaphore>,
    /// The note for `smartswitch status` that a host is silent.
    problem: Arc<Recent>,
}

impl Breaker {
    pub(super) fn new(problem: Arc<Recent>) -> Self {
        Self { hosts: Cache::new(MAX_HOSTS), probes: Arc::new(Semaphore::new(MAX_PROBES)), problem }
    }

    /// Runs an attempt to connect to `name`, which is `HOST:PORT`. If that host is silent, waits at most [`MAX_WAIT`] and then fails.
    /// The attempt continues in the background, so that the breaker learns when the host recovers.
    pub(super) async fn guard<T: Send + 'static>(
        &self,
        name: &str,
        attempt: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let host = self.hosts.get_or_insert_with(name, || io::Result::Ok(Arc::default()))?;
        let Some(wait) = host.short_wait() else { return host.observe(attempt).await };
        let cause = host.history().cause.clone();
        let silent = || {
            let text = match &cause {
                Some(cause) => format!(
                    "connections to {name} fail slowly ({cause}); check this node's DNS and routes, or give it a `proxy`"
                ),
                None => format!(
                    "connections to {name} time out; open the firewall for this node, or give it a `proxy`"
                ),
            };
            self.problem.note(text.clone());
            io::Error::new(io::ErrorKind::TimedOut, text)
        };
        let permit = Arc::clone(&self.probes).try_acquire_owned().map_err(|_| silent())?;
        let probe = tokio::spawn(async move {
            let _permit = permit;
            host.observe(attempt).await
        });
        timeout(wait, probe).await.map_err(|_| silent())??
    }
}

#[derive(Default)]
struct Host(Mutex<History>);

#[derive(Default)]
struct History {
    /// When the last connection was established.
    connected: Option<Instant>,
    /// How long it took to establish the last connection.
    connect_time: Duration,
    /// When an attempt last timed out. `None` if none has, or if a connection has been established since that attempt began.
    timed_out: Option<Instant>,
    /// The error of the attempt in `timed_out`, such as a DNS failure. `None` for a plain timeout.
    cause: Option<String>,
}

impl Host {
    fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock()
    }

    /// Returns how long a request waits for a connection, if the host is silent.
    fn short_wait(&self) -> Option<Duration> {
        let history = self.history();
        let is_silent = history.timed_out.is_some_and(|time| time.elapsed() < SILENCE_TTL);
        is_silent.then(|| (2 * history.connect_time).clamp(MIN_WAIT, MAX_WAIT))
    }

    /// Runs an attempt, and notes its result.
    async fn observe<T>(&self, attempt: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let began = Instant::now();
        let result = attempt.await;
        let now = Instant::now();
        let mut history = self.history();
        if result.is_ok() {
            *history =
                History { connected: Some(now), connect_time: now - began, timed_out: None, cause: None };
        } else if now - began >= MIN_TIMEOUT && history.connected.is_none_or(|connected| connected <= began) {
            history.timed_out = Some(now);
            let error = result.as_ref().err().filter(|error| error.kind() != io::ErrorKind::TimedOut);
            history.cause = error.map(ToString::to_string);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    /// Returns how long a request waits for a host that drops its packets.
    async fn dropped(breaker: &Breaker, name: &str) -> Duration {
        let began = Instant::now();
        let attempt = async {
            sleep(TIMEOUT).await;
            Err::<(), _>(io::ErrorKind::TimedOut.into())
        };
        assert!(breaker.guard(name, attempt).await.is_err());
        began.elapsed()
    }

    async fn connects(breaker: &Breaker, milliseconds: u64) -> bool {
        let attempt = async move {
            sleep(Duration::from_millis(milliseconds)).await;
            Ok(())
        };
        breaker.guard("a", attempt).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_host_costs_one_timeout_and_delays_no_other() {
        let breaker = Breaker::new(Arc::default());
        for expected in [TIMEOUT, MIN_WAIT, MIN_WAIT] {
            assert_eq!(dropped(&breaker, "a").await, expected);
        }
        assert_eq!(dropped(&breaker, "b").await, TIMEOUT);
        sleep(SILENCE_TTL).await;
        assert_eq!(dropped(&breaker, "a").await, TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_that_returns_fails_no_request() {
        let breaker = Breaker::new(Arc::default());
        assert!(connects(&breaker, 200).await);
        dropped(&breaker, "a").await;
        dropped(&breaker, "a").await;
        assert!(connects(&breaker, 200).await);
        // The second attempt times out meanwhile, which is no news.
        sleep(TIMEOUT).await;
        assert!(connects(&breaker, 2000).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_host_that_returns_fails_one_request() {
        let breaker = Breaker::new(Arc::default());
        dropped(&breaker, "a").await;
        assert!(!connects(&breaker, 900).await);
        sleep(Duration::from_secs(1)).await;
        assert!(connects(&breaker, 900).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_no_silence() {
        let breaker = Breaker::new(Arc::default());
        let refusal = ready(Err::<(), _>(io::ErrorKind::ConnectionRefused.into()));
        assert!(breaker.guard("a", refusal).await.is_err());
        assert!(connects(&breaker, 2000).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_dns_failure_costs_one_timeout_and_is_named() {
        let problem = Arc::new(Recent::default());
        let breaker = Breaker::new(Arc::clone(&problem));
        for expected in [TIMEOUT, MIN_WAIT] {
            let began = Instant::now();
            let lookup = async {
                sleep(TIMEOUT).await;
                Err::<(), _>(io::Error::other("failed to lookup address"))
            };
            let error = breaker.guard("a", lookup).await.unwrap_err().to_string();
            assert!(error.contains("failed to lookup address"), "{error}");
            assert_eq!(began.elapsed(), expected);
        }
        assert!(!problem.last().unwrap().contains("firewall"));
    }

    #[tokio::test(start_paused = true)]
    async fn probes_are_limited() {
        let breaker = Breaker::new(Arc::default());
        dropped(&breaker, "a").await;
        let waits = join_all((0..2 * MAX_PROBES).map(|_| dropped(&breaker, "a"))).await;
        assert_eq!(waits.iter().filter(|wait| !wait.is_zero()).count(), MAX_PROBES);
    }
}
