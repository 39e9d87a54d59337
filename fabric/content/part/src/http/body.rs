//! The front end of the [read engine](fabric_content::read).
//!
//! | module | contents |
//! |---|---|
//! | `reader` | makes a body of the selected bytes |
//! | `source` | opens runs with the client's own request |
//! | `digest` | checks SHA-256 |

mod digest;
pub(super) mod reader;
mod source;
