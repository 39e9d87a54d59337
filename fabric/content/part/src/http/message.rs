//! Responses, their bodies and their errors, whoever has sent them.
//!
//! | module | contents |
//! |---|---|
//! | `answer` | a response of the cache, with its outcome |
//! | `fetched` | a response with its sender, and the facts that a peer adds |
//! | `feed` | reads a body into chunks |
//! | `response` | builds, buffers and drops responses |
//! | `rate_limit` | the last response with which an origin has limited the rate of requests |
//! | `spelling` | the case of header names |
//! | `error` | the ways in which a request fails |

pub(crate) mod answer;
pub(crate) mod error;
pub(crate) mod feed;
pub(crate) mod fetched;
pub(crate) mod rate_limit;
pub(crate) mod response;
pub(crate) mod spelling;
