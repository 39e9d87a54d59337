//! Truncates the texts of spans. Clients choose some of them, and thousands of spans wait in memory while the collector hangs.

use std::time::Duration;

use opentelemetry::trace::Status;
use opentelemetry::{Context, Value};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Span, SpanData, SpanProcessor};

/// Maximum length of an attribute's text, and of the description of an error.
const MAX_TEXT_BYTES: usize = 1024;

/// Truncates each span before the inner processor queues it.
#[derive(Debug)]
pub(super) struct Truncating<P>(pub(super) P);

impl<P: SpanProcessor> SpanProcessor for Truncating<P> {
    fn on_start(&self, span: &mut Span, context: &Context) {
        self.0.on_start(span, context);
    }

    fn on_end(&self, mut span: SpanData) {
        for attribute in &mut span.attributes {
            if let Value::String(text) = &attribute.value
                && let Some(start) = truncated(text.as_str())
            {
                attribute.value = start.into();
            }
        }
        if let Status::Error { description } = &span.status
            && let Some(start) = truncated(description)
        {
            span.status = Status::error(start);
        }
        self.0.on_end(span);
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.0.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

/// Returns a copy of the start of a text that is too long.
fn truncated(text: &str) -> Option<String> {
    (text.len() > MAX_TEXT_BYTES).then(|| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_cut_between_characters() {
        assert_eq!(truncated(&"a".repeat(MAX_TEXT_BYTES)), None);
        assert_eq!(truncated(&"€".repeat(MAX_TEXT_BYTES)), Some("€".repeat(MAX_TEXT_BYTES / 3)));
    }
}
