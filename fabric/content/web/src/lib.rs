//! The decisions of the cache for HTTP origins, without I/O. `content-part` carries them out.
//!
//! ```text
//!  request ─► bypass? ─► select a record ─► proof ─► hit
//!                                             ├────► revalidate ─► judge ─► revalidated, partial hit, stale, or a miss
//!                                             └────► miss ───────► admit ─► cached while it passes, or a bypass with a reason
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`decision`] | the steps above. Start here |
//! | [`proof`] | each reason to answer without the origin |
//! | [`evidence`] | what a response proves about a record, and about the permission of its reader |
//! | [`outcome`] | the result of a request, as `Cache-Status`, the log and the metrics show it |
//! | [`request`] | a request, as the decisions see it |
//! | [`body`] | which bytes of which body a response has |
//! | [`sharing`] | which clients may share a body |
//! | [`freshness`], [`immutable`] | how long public content needs no revalidation |
//! | [`permit`], [`folder`] | the remembered permissions, and the folders that one permission covers |
//! | [`list`], [`write_times`] | the versions in a bucket's list, and the copies of peers that may be older than a write |
//! | [`credentials`], [`cookies`] | which logins and cookies of a client an origin gets |
//! | [`record`] | a cached response without its body, and its stored format |
//! | [`mod@write`], [`purge`] | the URLs that a write invalidates, and the responses that a purge has overtaken |
//! | [`rate_limit`] | the responses with which an origin limits the rate of requests |
//! | [`seek`] | ranges that a client may leave early |
//! | [`vendor`], [`region`] | the headers of S3, Azure and Google Cloud Storage, and buckets in other regions |
//! | [`registry`] | the login and the manifests of OCI registries |
//! | [`namespace`] | the registry that containerd names, and patterns of hosts |
//! | [`head`] | headers that an origin sends only for a `HEAD` |
//! | [`hub`], [`npm`] | the URLs of a Hugging Face hub, and of npm's public registry |
//! | [`collection`], [`sigv4`] | for prefetch: the files of an image, a model or a bucket, and signatures for S3 |
//! | [`rules`], [`kinds`] | the settings of an origin, and those that each `kind` gives |
//! | [`mirror`] | the presets of `run --mirror`, and the settings for their clients |
//! | [`place`], [`links`], [`page`] | the address of a server, and the links to it in headers and pages |
//! | [`protocol`] | whether an intercepted connection is plain HTTP |
//! | [`name`] | cache keys: the names of URLs and digests in the fabric |
//! | `xml` | the elements of S3's lists and bulk deletes |
//! | [`fields`], [`range`], [`sha256`] | headers, `Range`, and digests |

pub mod body;
pub mod collection;
pub mod cookies;
pub mod credentials;
pub mod decision;
pub mod evidence;
pub mod fields;
pub mod folder;
pub mod freshness;
pub mod head;
pub mod hub;
pub mod immutable;
pub mod kinds;
pub mod links;
pub mod list;
pub mod mirror;
pub mod name;
pub mod namespace;
pub mod npm;
pub mod outcome;
pub mod page;
pub mod permit;
pub mod place;
pub mod proof;
pub mod protocol;
pub mod purge;
pub mod range;
pub mod rate_limit;
pub mod record;
pub mod region;
pub mod registry;
pub mod request;
pub mod rules;
pub mod seek;
pub mod sha256;
pub mod sharing;
pub mod sigv4;
pub mod vendor;
pub mod write;
pub mod write_times;
mod xml;

pub use body::{Body, Part};
pub use freshness::Freshness;
pub use outcome::{Outcome, Reason};
pub use place::Place;
pub use record::{Access, Record};
pub use request::Request;
pub use rules::Rules;
pub use sha256::Sha256;
