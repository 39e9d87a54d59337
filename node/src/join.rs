//! `smartswitch init`, `join` and `token`, and the part that issues and renews certificates. [`node_join`] has the decisions.
//!
//! | module | contents |
//! |---|---|
//! | `setup` | the commands `init` and `join` |
//! | `repair` | `join` on a machine that has joined before |
//! | `machine` | this machine's configuration, folders and addresses, as these commands find them |
//! | `address` | their option `--address` |
//! | `sections` | the configuration that they write |
//! | `changes` | new files, which are removed again after an error |
//! | `tokens` | the command `token`, and its routes of the admin server |
//! | `revoke` | the command `token revoke --node` |
//! | `kind`, `part` | `[join]`, and the part in a running node |
//! | `issuer` | the CA and the ledger: answers requests |
//! | `published` | the issuer's address in the directory |
//! | `renewal` | keeps this node's certificate valid |
//! | `certificate` | replaces the certificate, and keeps the replaced ones |
//! | `tls` | both ends of a connection to the issuer |

mod address;
mod certificate;
mod changes;
mod issuer;
pub(crate) mod kind;
mod machine;
mod part;
mod published;
mod renewal;
mod repair;
mod revoke;
mod sections;
mod setup;
mod tls;
mod tokens;

use std::time::{Duration, SystemTime};

use naming_directory_part::FABRIC_PORT;
use node_budget::unix_time;

/// The port that `init` and `join` write into `[join]`.
const JOIN_PORT: u16 = 6365;
/// The default of `certificate_life_s`.
const CERTIFICATE_LIFE: Duration = Duration::from_secs(365 * 86_400);

fn unix(time: SystemTime) -> u64 {
    unix_time(time).as_secs()
}
