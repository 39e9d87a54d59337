//! The log, and traces of a sample of requests for an OpenTelemetry collector.
//!
//! The log goes to standard error from the first line on. Where traces go only the configuration says, which is read
//! later: the place for them is there from the beginning, and empty until [`Telemetry::configure`] fills it.
//!
//! Spans are made of requests that came over kernel sockets, one of `1 / sample`; the packet path counts and makes none.
//! Spans of pools are made after the request, by [`Spans`](memcached_part::proxy::Spans). Reads of files have spans on all nodes that
//! they touch.
//! A thread of the exporter's own sends them in batches. When the collector does not take them they are dropped: no
//! request waits for a trace.

mod escape;

use std::io::{self, IsTerminal};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use node_part::sampling::TRACE;
use node_part::secret_url::redact;
use opentelemetry::global;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use tracing_opentelemetry::OpenTelemetryLayer;
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, filter_fn};
use tracing_subscriber::layer::{Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::{config, journal};
use escape::{EscapedFields, EscapedJson};

/// What the instrumentation is called in traces.
const SCOPE: &str = "smartswitch";
/// How long the collector may take for a batch.
const TIMEOUT: Duration = Duration::from_secs(5);

type Traces = Option<OpenTelemetryLayer<Registry, SdkTracer>>;

/// What is logged: a level, or filters such as `info,node=debug`.
#[derive(Clone, Debug)]
pub struct Filter(String);

impl Default for Filter {
    fn default() -> Self {
        Self("info".to_owned())
    }
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // `EnvFilter` takes a misspelled level for the name of a module, and then logs nothing.
        let is_module = |word: &str| word == env!("CARGO_CRATE_NAME") || word.contains(['=', '_', ':', '[']);
        let has_level = text.split(',').any(|word| word.parse::<LevelFilter>().is_ok());
        if !has_level && let Some(word) = text.split(',').find(|word| !is_module(word)) {
            return Err(format!("`{word}` is no log level: there are error, warn, info, debug and trace"));
        }
        EnvFilter::try_new(text).map_err(|error| format!("`{text}` is no log filter: {error}"))?;
        Ok(Self(text.to_owned()))
    }
}

/// The form of the log's lines.
#[derive(Clone, Copy, Debug, Default)]
pub enum Format {
    /// For people, and for the journal.
    #[default]
    Text,
    /// One JSON object on each line.
    Json,
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(format!("`{text}` is no log format: there are text and json")),
        }
    }
}

/// Changes what is logged.
#[derive(Clone)]
pub(crate) struct Log(Arc<dyn Fn(EnvFilter) + Send + Sync>);

impl Log {
    pub(crate) fn set(&self, filter: &Filter) {
        self.0(EnvFilter::new(&filter.0));
    }
}

/// The log, and where traces go. Dropping it sends what is left.
pub struct Telemetry {
    log: Log,
    pub(crate) format: Format,
    /// Whether the command line or the environment has said what is logged. That overrides the configuration at the start.
    has_filter: bool,
    traces: reload::Handle<Traces, Registry>,
    provider: Option<SdkTracerProvider>,
}

/// Traces cannot be sent.
#[derive(Debug, thiserror::Error)]
#[error("traces cannot go to {collector}: {reason}; check `otlp` in [telemetry]")]
pub struct ExportError {
    collector: String,
    reason: String,
}

impl Telemetry {
    /// Starts the log, with `filter` for what it shows.
    pub fn start(filter: Option<Filter>, format: Format) -> Self {
        let has_filter = filter.is_some();
        let (filter, level) = reload::Layer::new(EnvFilter::new(filter.unwrap_or_default().0));
        let (traces, handle) = reload::Layer::new(Traces::None);
        let log = fmt::layer().with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
        let log = log.fmt_fields(EscapedFields);
        let log = match format {
            Format::Json => log.json().flatten_event(true).with_writer(|| EscapedJson).boxed(),
            Format::Text if journal::is_journal() => log.event_format(journal::Journal::default()).boxed(),
            Format::Text => log.boxed(),
        };
        // One filter of two conditions. Two nested filters would make a span of each packet of QUIC, and show none.
        let log = log.with_filter(filter.and(filter_fn(|metadata| metadata.target() != TRACE)));
        // The filter stands outside: one inside what is reloaded would not be known to the registry.
        let traces = traces.with_filter(filter_fn(|metadata| metadata.target() == TRACE));
        tracing_subscriber::registry().with(traces).with(log).init();
        // The subscriber lives as long as the process.
        let log = Log(Arc::new(move |filter| _ = level.reload(filter)));
        Self { log, format, has_filter, traces: handle, provider: None }
    }

    pub(crate) fn log(&self) -> Log {
        self.log.clone()
    }

    /// Sets what is logged, and sends spans to a collector from now on: those of [`TRACE`], and what the tracer that is returned makes. `None` if there
    /// is no collector.
    ///
    /// # Errors
    /// If the exporter cannot be made; whether the collector is there is not tried.
    pub fn configure(
        &mut self,
        config: &config::Telemetry,
        node: &str,
        version: &'static str,
    ) -> Result<Option<SdkTracer>, ExportError> {
        if !self.has_filter {
            self.log.set(&config.log);
        }
        let Some(collector) = &config.otlp else { return Ok(None) };
        let error =
            |reason: String| ExportError { collector: collector.to_string(), reason: redact(&reason) };
        let exporter = SpanExporter::builder()
            .with_http()
            .with_endpoint(format!("{}/v1/traces", collector.expose().as_str().trim_end_matches('/')))
            .with_timeout(TIMEOUT)
            .build()
            .map_err(|source| error(source.to_string()))?;
        let resource = Resource::builder()
            .with_service_name("smartswitch")
            .with_attribute(opentelemetry::KeyValue::new("service.instance.id", node.to_owned()))
            .with_attribute(opentelemetry::KeyValue::new("service.version", version))
            .build();
        let provider =
            SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource).build();
        global::set_tracer_provider(provider.clone());
        let tracer = provider.tracer(SCOPE);
        let layer = tracing_opentelemetry::layer().with_tracer(tracer.clone());
        self.traces.reload(Some(layer)).map_err(|source| error(source.to_string()))?;
        self.provider = Some(provider);
        Ok(Some(tracer))
    }
}

impl Drop for Telemetry {
    fn drop(&mut self) {
        if let Some(provider) = self.provider.take()
            && let Err(error) = provider.shutdown()
        {
            tracing::warn!(%error, "the last traces were not sent");
        }
    }
}
