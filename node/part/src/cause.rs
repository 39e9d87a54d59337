//! The cause of an error, for messages.

use std::error::Error;

/// Returns the innermost source of an error, such as "connection refused", or the error itself if it has no source.
pub fn root_cause<'a>(error: &'a (dyn Error + 'a)) -> &'a (dyn Error + 'a) {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}
