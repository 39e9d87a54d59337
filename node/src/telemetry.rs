//! The log, and traces of a sample of requests for an OpenTelemetry collector.
//!
//! The log goes to standard error from the first line on. Where traces go only the configuration says, which is read
//! later: the place for them is there from the beginning, and empty until [`Telemetry::configure`] fills it.
//!
//! Spans are made of requests that came over kernel sockets, the share `sample` of them; the packet path counts and makes none.
//! Spans of pools are made after the request, by [`Spans`](memcached_part::proxy::Spans). Reads of files have spans on all nodes that
//! they touch.
//! A thread of the exporter's own sends them in batches. When the collector does not take them they are dropped: no
//! request waits for a trace.

mod destination;
mod escape;
mod exporter;
mod truncate;

use std::io::{self, IsTerminal};
use std::str::FromStr;
use std::sync::Arc;

use node_part::sampling::{Sampling, TRACE};
use node_part::secret_url::redact;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry::{KeyValue, global};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider};
use tracing_opentelemetry::OpenTelemetryLayer;
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, filter_fn};
use tracing_subscriber::layer::{Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::{config, journal};
use destination::Destination;
use escape::{EscapedFields, EscapedJson};
use exporter::Exporter;
pub(crate) use exporter::TraceProblem;
use truncate::Truncating;

/// What the instrumentation is called in traces.
const SCOPE: &str = "smartswitch";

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
            return Err(format!("`{word}` is not a valid log level: use error, warn, info, debug or trace"));
        }
        EnvFilter::try_new(text).map_err(|error| format!("`{text}` is not a valid log filter: {error}"))?;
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
            _ => Err(format!("`{text}` is not a valid log format: use text or json")),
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
    /// Which requests are traced: none without a collector.
    pub(crate) sampling: Sampling,
    pub(crate) trace_problem: TraceProblem,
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
        Self {
            log,
            format,
            has_filter,
            traces: handle,
            provider: None,
            sampling: Sampling::default(),
            trace_problem: TraceProblem::default(),
        }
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
        // The variables may be meant for other programs on the machine, so the node starts despite a wrong one.
        let destination =
            Destination::of(config, variable).inspect_err(|problem| self.trace_problem.set(problem));
        let Ok(Some(Destination { url, sampling })) = destination else { return Ok(None) };
        let error = |reason: String| ExportError { collector: redact(&url), reason: redact(&reason) };
        let exporter =
            Exporter::new(&url, self.trace_problem.clone()).map_err(|source| error(source.to_string()))?;
        let provider = SdkTracerProvider::builder()
            // The node makes spans only for the requests that it has sampled.
            .with_sampler(Sampler::AlwaysOn)
            .with_span_processor(Truncating(BatchSpanProcessor::builder(exporter).build()))
            .with_resource(resource(node, version))
            .build();
        self.sampling = sampling;
        global::set_tracer_provider(provider.clone());
        let tracer = provider.tracer(SCOPE);
        let layer = tracing_opentelemetry::layer().with_tracer(tracer.clone());
        self.traces.reload(Some(layer)).map_err(|source| error(source.to_string()))?;
        self.provider = Some(provider);
        Ok(Some(tracer))
    }
}

/// Returns an environment variable that is not empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Describes the node for the collector. The SDK adds the attributes and the service's name that the environment has.
fn resource(node: &str, version: &'static str) -> Resource {
    let builder = Resource::builder()
        .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
        .with_attribute(KeyValue::new("service.version", version));
    let names_service =
        |attributes: String| attributes.split(',').any(|pair| pair.trim_start().starts_with("service.name="));
    let has_name = variable("OTEL_SERVICE_NAME").is_some()
        || variable("OTEL_RESOURCE_ATTRIBUTES").is_some_and(names_service);
    if has_name { builder.build() } else { builder.with_service_name("smartswitch").build() }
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
