//! Connects HTTP response bodies to the [read engine](fabric_content::read).
//!
//! | module | contents |
//! |---|---|
//! | `reader` | builds a response body from the byte range that the request selects |
//! | `source` | fetches missing ranges by resending the client's request |
//! | `digest` | verifies the SHA-256 digest of a body |

mod digest;
pub(super) mod reader;
mod source;
