//! Types for the responses of the origin, of peers and of the cache, and for their bodies and errors.
//!
//! | module | contents |
//! |---|---|
//! | `answer` | a response of the cache, with its outcome |
//! | `fetched` | an upstream response with its sender, and the metadata that a peer adds |
//! | `feed` | reads a body into chunks |
//! | `response` | builds, buffers and drops responses |
//! | `rate_limit` | the most recent rate limit that an origin has imposed |
//! | `spelling` | the case of header names |
//! | `error` | the ways in which a request fails |

pub(crate) mod answer;
pub(crate) mod error;
pub(crate) mod feed;
pub(crate) mod fetched;
pub(crate) mod rate_limit;
pub(crate) mod response;
pub(crate) mod spelling;
