//! Frontends: where clients connect. Each pool and each route has one, with its own limits and passwords.

use std::sync::Arc;

use memcached_bridge::login::credentials::Credentials;
use node_part::limits::TokenBucket;

use crate::limits::ClientLimits;

/// Identifies the listening address that a client connected to: that of a pool or of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FrontendId {
    /// The address of the pool with this index. All keys go to that pool.
    Pool(u16),
    /// The address of the route with this index. The route chooses a pool by the prefix of each key.
    Route(u16),
}

impl From<u16> for FrontendId {
    fn from(pool: u16) -> Self {
        FrontendId::Pool(pool)
    }
}

/// The login and the limits that apply to the clients of one pool or route.
#[derive(Debug)]
pub(crate) struct Frontend {
    pub(crate) limits: ClientLimits,
    /// The passwords, if clients must log in.
    pub(crate) credentials: Option<Arc<Credentials>>,
    /// The rate limiter for the requests of all clients together.
    pub(crate) bucket: Option<TokenBucket>,
}

impl Frontend {
    pub(crate) fn new(limits: ClientLimits, credentials: Option<Arc<Credentials>>) -> Arc<Self> {
        Arc::new(Self { limits, credentials, bucket: limits.rate.map(TokenBucket::new) })
    }
}
