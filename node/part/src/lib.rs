//! What every part of a node is given.
//!
//! A *part* is one thing that a node does: memcached, the packet path, the name directory. The program `node` makes the
//! parts in order, shows their state, and stops them. It knows them as [`kind::Kind`] and [`Part`]. A part reads its own sections of the
//! configuration, and owns its status, its metrics and its routes of the admin server.
//!
//! | module | what it has |
//! |---|---|
//! | [`kind`] | how the program makes a part, and what it shows of it |
//! | [`admin`] | the client of the admin server, for commands |
//! | [`terminal`] | the output of commands, with control characters escaped |
//! | [`ttl`] | the duration that a command takes for a pin or a token |
//! | [`cause`] | the innermost cause of an error |
//! | [`config`] | the configuration file: sections, keys, problems with their line and a remedy |
//! | [`secret_url`] | URLs that are printed without their login and query |
//! | [`node`] | the node's name, id, rack and data folder |
//! | [`barrier`] | holds clients back after a start, until the node knows the fleet's records |
//! | [`status`] | the state of all parts as JSON |
//! | [`right`] | the right of a client of the admin server, and the redaction of data |
//! | [`report`] | the node's summary for the view of the fleet |
//! | [`retries`] | turns a background task that keeps failing into a fault |
//! | [`metrics`] | counters and gauges for Prometheus |
//! | [`ending`] | how a request has ended for its client |
//! | [`limits`] | connections and requests for each client |
//! | [`footprint`] | the most memory that a part can take |
//! | [`listen`] | listeners over TCP and Unix sockets, their errors, and which process has a port |
//! | [`http`] | HTTP servers: who may connect, how many, and for how long |
//! | [`tls`] | TLS to clients and to servers |
//! | [`systemd`] | the service manager: the state of the node, and sockets that outlive a restart |
//! | [`watchdog`] | finds stuck threads, for the status and for systemd |
//! | [`sampling`] | which requests are traced |
//!
//! Nothing here knows a protocol or another part.

pub mod admin;
pub mod barrier;
pub mod cause;
pub mod config;
pub mod ending;
pub mod footprint;
pub mod http;
pub mod kind;
pub mod limits;
pub mod listen;
pub mod metrics;
pub mod node;
pub mod report;
pub mod retries;
pub mod right;
pub mod sampling;
pub mod secret_url;
pub mod status;
pub mod systemd;
pub mod terminal;
pub mod tls;
pub mod ttl;
pub mod watchdog;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use config::Document;
use metrics::Metrics;
use report::Report;
use status::Status;

/// How long requests in flight may take once the node is told to stop. Downloads have [`Node::drain`](node::Node::drain) instead.
pub const GRACE: Duration = Duration::from_secs(5);

/// Turns true when the node is told to stop.
pub type Draining = watch::Receiver<bool>;

/// An error for the person who runs the node. Its message says what was wrong, where, and what to do.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// One thing that a node does.
///
/// A part is made by its own constructor, which opens everything that can fail to open: ports, files, addresses. If that fails, the
/// node tries again later. From then on it calls these methods.
///
/// Each address in `allow` reads the part's status and messages. So the status [redacts](Status::right) its data, and a message marks
/// its data as [`private`](right::private). Metrics contain none.
pub trait Part: Send + Sync {
    /// Names what the part serves and where, such as `memcached 127.0.0.1:11211 (tcp, udp)`. The node prints it once, in the
    /// line that begins with `ready:`.
    fn serves(&self) -> Vec<String>;

    /// Adds the part's state to the node's status.
    fn status(&self, status: &mut Status);

    /// Adds the part's counters and gauges.
    fn metrics(&self, metrics: &mut Metrics);

    /// Adds the part's traffic, upstreams and transfers to the node's summary, which the page and `status --all` show. Must not block.
    fn report(&self, _report: &mut Report) {}

    /// Describes the part's resources for people, one line for each, such as the fill of a disk. `status` shows the lines.
    fn details(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the failures that the part survives, such as a dead cache disk, each with a remedy. `smartswitch status` then exits
    /// with 1, but the health check for load balancers passes. Must not block.
    fn faults(&self) -> Vec<String> {
        Vec::new()
    }

    /// Like [`faults`](Self::faults), but for those that no process of the node can cause, such as a firewall's rule. An upgrade ignores them.
    fn external_faults(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns whether one of the part's troubles or faults only tells of an [upstream](report::Upstream) that fails. The view of the
    /// fleet shows that once for the upstream, and counts the node as healthy. Must not block.
    fn is_outage(&self, _problem: &str) -> bool {
        false
    }

    /// Names what works, but worse than it could, each with a remedy. `status` shows the notes, and the node still counts as healthy.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Names what keeps the part from doing all of its work, such as a server that is away, each with a remedy. The node asks every few
    /// seconds, on a thread that may block, and shows the answer in its log, status and metrics.
    fn troubles(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns why the part is not ready for clients yet, after the node's start. Only the health check for load balancers fails
    /// meanwhile, because a start is no failure. Must not block.
    fn starting(&self) -> Option<String> {
        None
    }

    /// Returns the part's own routes of the admin server. They begin with `/api/` and the part's name. They need the right
    /// to change the node, unless they are among the [`monitoring_routes`](kind::About::monitoring_routes).
    fn routes(self: Arc<Self>) -> Router {
        Router::new()
    }

    /// Returns whether [`reload`](Self::reload) takes on a change at `path`, such as `pool.web.clients`. Other changes wait for
    /// a restart.
    fn reloads(&self, _path: &str, _new: &Document<'_>) -> bool {
        false
    }

    /// Returns one line for each effect of a reloadable change that still needs a restart.
    fn reload_notes(&self, _new: &Document<'_>) -> Vec<String> {
        Vec::new()
    }

    /// Takes on a changed configuration, which has no errors. Runs on a thread that may block, inside the tokio runtime.
    ///
    /// # Errors
    /// If something cannot be opened. The part then goes on as before.
    fn reload(&self, _new: &Document<'_>) -> Result<(), BoxError> {
        Ok(())
    }

    /// Returns whether other parts need this one until they have finished. It is told to stop after them.
    fn outlives_others(&self) -> bool {
        false
    }

    /// Returns how long the part may take to stop, even if the node's drain time is shorter.
    fn grace(&self) -> Duration {
        GRACE
    }

    /// Returns whether an upgrade would cut a transfer right now. The node waits a while for a moment without one.
    fn delays_upgrade(&self) -> bool {
        false
    }

    /// Announces an upgrade, just before `draining` turns true. The new process starts when the returned future has freed the part's
    /// files and ports, and [`run`](Self::run) may go on beside it. With `None`, the new process starts only after `run` has ended.
    fn hand_over(self: Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Serves until `draining` turns true, and then finishes requests in flight within [`GRACE`], and all else within its
    /// [`grace`](Self::grace).
    ///
    /// # Errors
    /// If the part ends by itself. The node then shows the error as a fault until it is restarted, and the other parts go on.
    /// So a part should rather try again, and name the cause in its [`troubles`](Self::troubles).
    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>>;
}
