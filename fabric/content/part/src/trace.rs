//! One trace for each read that is sampled, over all nodes that it touches. Nodes send each other the place in the trace with their
//! questions. Names and attributes follow OpenTelemetry's semantic conventions for HTTP.
//!
//! A span ends when its context is dropped, unless [`end`] has ended it before.

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::Response;
use http_body_util::BodyExt as _;
use naming::{NameRef, NodeId};
use node_part::ending::Ending;
use node_part::http::Peer;
use node_part::sampling::Sampling;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    SpanContext, SpanId, SpanKind, Status, TraceContextExt as _, TraceFlags, TraceId, TraceState, Tracer as _,
};
use opentelemetry::{Context, KeyValue, global};
use opentelemetry_sdk::propagation::TraceContextPropagator;

/// Bytes of a place in a trace: the trace, then the span.
const LEN: usize = 24;
/// Maximum length of `traceparent` and `tracestate`. Each span of a request has a copy of the state. W3C Trace Context asks for this much.
const MAX_HEADER_BYTES: usize = 512;
/// The methods that the conventions know. A client could give any number of other names to spans.
const METHODS: [&str; 9] = ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE"];

/// Returns the context of a client's request. It has a span if `sampling` picks the request.
pub(crate) fn request(sampling: Sampling, peer: Peer, request: &Request) -> Context {
    if sampling.is_off() {
        return Context::new();
    }
    let parent = match parent(request.headers()) {
        Some(parent) => {
            let is_sampled = parent.span().span_context().is_sampled();
            if !sampling.picks_child(is_sampled) {
                return Context::new();
            }
            // The collector has no other span of a trace that the client does not sample.
            if is_sampled { parent } else { Context::new() }
        }
        None if sampling.picks() => Context::new(),
        None => return Context::new(),
    };
    let attributes = vec![
        method_attribute(request.method()),
        KeyValue::new("url.scheme", if peer.is_encrypted { "https" } else { "http" }),
        KeyValue::new("url.path", request.uri().path().to_owned()),
        KeyValue::new("client.address", peer.address.to_string()),
    ];
    span(span_name(request.method()), SpanKind::Server, attributes, &parent)
}

/// Returns the context in the `traceparent` of a request, if that is valid.
fn parent(headers: &HeaderMap) -> Option<Context> {
    headers.get("traceparent")?;
    let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
    let is_valid = parent.span().span_context().is_valid();
    is_valid.then_some(parent)
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).filter(|value| value.len() <= MAX_HEADER_BYTES)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(|name| name.as_str()).collect()
    }
}

/// Returns the start of the name of a span for a request with this method.
pub(crate) fn span_name(method: &Method) -> &'static str {
    known_method(method).unwrap_or("HTTP")
}

fn known_method(method: &Method) -> Option<&'static str> {
    METHODS.into_iter().find(|known| *known == method.as_str())
}

fn method_attribute(method: &Method) -> KeyValue {
    KeyValue::new("http.request.method", known_method(method).unwrap_or("_OTHER"))
}

/// Returns the context of a request that begins a trace if `sampling` picks it. `attributes` is called only then.
pub fn root(sampling: Sampling, name: &'static str, attributes: impl FnOnce() -> Vec<KeyValue>) -> Context {
    if !sampling.picks() {
        return Context::new();
    }
    span(name, SpanKind::Server, attributes(), &Context::new())
}

/// Returns the context of a request to a server, within the current one. `attributes` is called only if that is traced.
pub fn call(name: &'static str, attributes: impl FnOnce() -> Vec<KeyValue>) -> Context {
    let current = Context::current();
    if !current.span().span_context().is_valid() {
        return current;
    }
    span(name, SpanKind::Client, attributes(), &current)
}

/// The context of a question to another node, within the current one.
pub(crate) fn question(node: NodeId) -> Context {
    call("ask node", || vec![KeyValue::new("node", node.to_string())])
}

/// Returns the context of a request to an HTTP origin, within the current one.
///
/// The span names only the server. The path may have a token, from the origin's `url` or from a redirect.
pub(crate) fn origin_request(method: &Method, uri: &Uri) -> Context {
    call(span_name(method), || {
        let scheme = uri.scheme_str().unwrap_or("http");
        let host = uri.host().unwrap_or_default();
        let port = uri.port_u16().unwrap_or(if scheme == "https" { 443 } else { 80 });
        vec![
            method_attribute(method),
            KeyValue::new("server.address", host.to_owned()),
            KeyValue::new("server.port", i64::from(port)),
            KeyValue::new("url.scheme", scheme.to_owned()),
        ]
    })
}

/// Notes the status of a response in a span.
pub(crate) fn note_status(context: &Context, status: StatusCode, is_error: bool) {
    context.span().set_attribute(KeyValue::new("http.response.status_code", i64::from(status.as_u16())));
    if is_error {
        note_error(context, status.as_str(), "");
    }
}

/// Marks a span as failed. `kind` is one of a few words, and `description` any text.
pub fn note_error(context: &Context, kind: &str, description: impl std::fmt::Display) {
    let span = context.span();
    if span.is_recording() {
        span.set_attribute(KeyValue::new("error.type", kind.to_owned()));
        span.set_status(Status::error(description.to_string()));
    }
}

/// Ends the span of a client's request. Its transfers may go on for other clients, and keep the context.
pub fn end(context: &Context, ending: Ending) {
    let span = context.span();
    span.set_attribute(KeyValue::new("smartswitch.result", ending.name()));
    span.end();
}

/// Returns a response whose body keeps the span of `context` open, and marks it if it breaks off.
pub(crate) fn until_last_byte(response: Response, context: Context) -> Response {
    if !context.has_active_span() || response.body().is_end_stream() {
        return response;
    }
    let note_cut = move |error: &axum::Error| note_error(&context, Ending::Cut.name(), error);
    response.map(|body| Body::new(body.inspect_err(note_cut)))
}

/// The context of an answer to another node, whose `place` in the trace came with the question.
pub(crate) fn answer(name: NameRef<'_>, place: &[u8]) -> Context {
    let Some((trace, id)) = place.first_chunk().zip(place.last_chunk()).filter(|_| place.len() == LEN) else {
        return Context::new();
    };
    let (trace, id) = (TraceId::from_bytes(*trace), SpanId::from_bytes(*id));
    let place = SpanContext::new(trace, id, TraceFlags::SAMPLED, true, TraceState::default());
    let parent = Context::new().with_remote_span_context(place);
    span("answer node", SpanKind::Server, vec![KeyValue::new("name", name.to_string())], &parent)
}

/// Returns the place of a context in its trace, for the next node. Empty without a trace.
pub(crate) fn place(context: &Context) -> Vec<u8> {
    let place = context.span().span_context().clone();
    if !place.is_valid() {
        return Vec::new();
    }
    [&place.trace_id().to_bytes()[..], &place.span_id().to_bytes()].concat()
}

fn span(name: &'static str, kind: SpanKind, attributes: Vec<KeyValue>, parent: &Context) -> Context {
    let tracer = global::tracer("smartswitch");
    let span = tracer.span_builder(name).with_kind(kind).with_attributes(attributes);
    parent.with_span(span.start_with_context(&tracer, parent))
}
