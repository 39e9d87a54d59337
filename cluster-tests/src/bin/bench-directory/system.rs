//! The calls that both directories answer.

use naming::{Digest, Name};
use naming_directory_client::client::Copy;

use crate::Failure;

/// The numbers of the members.
pub(crate) const MEMBERS: [u64; 3] = [1, 2, 3];

/// A directory whose members run. Dropping it ends them.
pub(crate) trait System {
    const NAME: &'static str;
    type Client: Client;

    /// Waits until all members have caught up, and returns the one that leads.
    async fn leader(&self) -> Result<u64, Failure>;
    /// Returns clients with a connection each. Without a `leader` they know all members.
    async fn connect(&mut self, count: usize, leader: Option<u64>) -> Result<Vec<Self::Client>, Failure>;
    fn kill(&mut self, member: u64);
    fn start(&mut self, member: u64) -> Result<(), Failure>;
}

/// A client. Its clones share its connection.
pub(crate) trait Client: Clone + Send + Sync + 'static {
    fn publish(&self, copies: Vec<Copy>) -> impl Future<Output = Result<(), Failure>> + Send;
    /// Returns the digest of a name. The read is linearizable.
    fn resolve(&self, name: &Name) -> impl Future<Output = Result<Option<Digest>, Failure>> + Send;
}
