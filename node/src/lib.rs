//! The `smartswitch` program: the command line, the configuration file, the admin server, and the wiring of the parts.
//!
//! The parts do the work, and are crates of their own. `parts` lists them; the rest of this crate knows them as [`node_part::Part`].
//!
//! | module | what it has |
//! |---|---|
//! | [`cli`] | the command line |
//! | [`config`] | the configuration file |
//! | [`check`] | `smartswitch check` |
//! | [`demo`] | `smartswitch demo`: three nodes and an origin on this machine, or two racks with their switches |
//! | [`mirror`] | `smartswitch run --mirror`: a pull-through cache without a configuration file |
//! | `memory` | the most memory that a node can take |
//! | `parts` | the list of parts |
//! | [`run`], `starter`, `upkeep` | open the parts, try again those that wait, run and drain them |
//! | `certificates` | when the certificates of all parts end |
//! | `capabilities` | drops the capabilities that the configuration does not need |
//! | `space` | checks that a folder can be written |
//! | `service` | the user of the package's service |
//! | [`status`] | state and metrics of all parts, and the view of the fleet |
//! | [`admin`] | health, metrics, status and a page over HTTP |
//! | [`reload`] | a changed configuration for a running node |
//! | `sharing` | `smartswitch config`: origins and pools that are configured once for the fleet |
//! | [`upgrade`] | `smartswitch upgrade`: a new process takes the node over |
//! | [`telemetry`] | the log, and traces |
//! | [`generate`] | `smartswitch generate`: man pages and shell completions |
//! | [`import`] | `smartswitch import`: converts the configuration of twemproxy |
//! | [`journal`] | the log as the journal of systemd wants it |
//! | `join` | `smartswitch init`, `join` and `token`, and the renewal of certificates |
//! | [`pki`] | `smartswitch pki`: certificates for nodes |
//! | [`top`] | `smartswitch top`: live rates in a terminal |

pub mod admin;
mod capabilities;
mod certificates;
pub mod check;
pub mod cli;
pub mod config;
pub mod demo;
pub mod generate;
mod help;
pub mod import;
mod join;
pub mod journal;
mod memory;
pub mod mirror;
mod parts;
pub mod pki;
pub mod reload;
pub mod run;
mod service;
mod sharing;
mod space;
mod starter;
pub mod status;
pub mod telemetry;
pub mod top;
pub mod upgrade;
mod upkeep;
