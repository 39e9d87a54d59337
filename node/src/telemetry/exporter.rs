//! Sends spans to the collector, and tells the status and the log if it does not take them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use node_part::BoxError;
use node_part::secret_url::redact;
use opentelemetry_otlp::{Protocol, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use reqwest::Url;

use super::variable;

/// How long the collector may take for a batch, unless the environment says otherwise.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why traces are not sent at present. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct TraceProblem(Arc<Mutex<Option<String>>>);

impl TraceProblem {
    /// Notes a text of the form `problem; remedy`. The log gets the first one of a series.
    pub(super) fn set(&self, problem: &str) {
        let text = format!("traces are not sent: {problem}");
        if self.0.lock().replace(text.clone()).is_none() {
            tracing::warn!("{text}");
        }
    }

    fn clear(&self) {
        if self.0.lock().take().is_some() {
            tracing::info!("the collector accepts traces again");
        }
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }
}

#[derive(Debug)]
pub(super) struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    /// The URL without its password.
    collector: Url,
    problem: TraceProblem,
}

impl Exporter {
    /// A user and a password in `url` are sent in `Authorization`.
    pub(super) fn new(url: &str, problem: TraceProblem) -> Result<Self, BoxError> {
        let mut collector: Url = url.parse()?;
        let mut headers = HashMap::new();
        if !collector.username().is_empty() || collector.password().is_some() {
            let login = format!("{}:{}", collector.username(), collector.password().unwrap_or_default());
            let login: Vec<u8> = percent_decode_str(&login).collect();
            headers.insert("authorization".to_owned(), format!("Basic {}", STANDARD.encode(login)));
            // These fail only for a URL without a host.
            _ = collector.set_username("");
            _ = collector.set_password(None);
        }
        let mut builder = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(collector.as_str())
            .with_headers(headers);
        if variable("OTEL_EXPORTER_OTLP_TIMEOUT")
            .or_else(|| variable("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT"))
            .is_none()
        {
            builder = builder.with_timeout(TIMEOUT);
        }
        Ok(Self { otlp: builder.build()?, collector, problem })
    }
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.otlp.export(batch).await;
        match &result {
            Ok(()) => self.problem.clear(),
            Err(error) => self.problem.set(&redact(&format!(
                "the collector at {} does not accept them: {error}; check it, and `otlp` in [telemetry]",
                self.collector
            ))),
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.otlp.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}
