//! The record of one read, from its request to its last byte. It feeds the counters and the span.

use std::fmt::Display;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use axum::http::StatusCode;
use content_part::trace;
use node_part::ending::{Ending, GIVE_UP_WAIT};
use opentelemetry::trace::TraceContextExt as _;
use opentelemetry::{Context, KeyValue};

use crate::HdfsPart;

/// A read under way. It is counted when it is dropped.
pub(crate) struct Record {
    part: Arc<HdfsPart>,
    /// It has the span of the read, if that is traced.
    pub(crate) context: Context,
    began: Instant,
    /// Whether the first bytes have been loaded.
    has_begun: bool,
    /// The time since which the client has been waiting for further bytes.
    pub(crate) waiting_since: Option<Instant>,
    file: Option<Arc<str>>,
    bytes: u64,
    /// `None` until the node has ended the read. Without it, the client has left.
    ending: Option<Ending>,
    is_passed_on: bool,
}

impl Record {
    /// Begins the record of a request for a range of the block with this id.
    pub(crate) fn of_block(part: &Arc<HdfsPart>, client: IpAddr, block: u64, range: Range<u64>) -> Self {
        let attributes = || {
            vec![
                KeyValue::new("client.address", client.to_string()),
                // Hadoop shows ids as signed numbers.
                KeyValue::new("hdfs.block", block as i64),
                KeyValue::new("hdfs.offset", range.start as i64),
                KeyValue::new("hdfs.length", (range.end - range.start) as i64),
            ]
        };
        Self::begin(part, trace::root(part.sampling, "read block", attributes))
    }

    /// Begins the record of a read over WebHDFS.
    pub(crate) fn of_file(part: &Arc<HdfsPart>) -> Self {
        Self::begin(part, trace::root(part.sampling, "read file", Vec::new))
    }

    fn begin(part: &Arc<HdfsPart>, context: Context) -> Self {
        Self {
            part: Arc::clone(part),
            context,
            began: Instant::now(),
            has_begun: false,
            waiting_since: None,
            file: None,
            bytes: 0,
            ending: None,
            is_passed_on: false,
        }
    }

    pub(crate) fn set_file(&mut self, file: Option<Arc<str>>) {
        self.file = file;
    }

    /// Notes that the first bytes are loaded.
    pub(crate) fn note_first_bytes(&mut self) {
        self.has_begun = true;
        self.part.counts.waits.observe(self.began.elapsed());
    }

    /// Counts bytes that the client has got, and returns their sum.
    pub(crate) fn count_sent(&mut self, bytes: u64) -> u64 {
        self.part.counts.served(bytes, self.file.as_ref());
        self.bytes += bytes;
        self.bytes
    }

    pub(crate) fn complete(&mut self) {
        self.ending = Some(Ending::Complete);
    }

    /// Notes that the client may not read, or wants bytes that the block does not have.
    pub(crate) fn refuse(&mut self) {
        self.ending = Some(Ending::ClientError);
    }

    /// Notes that no source has the next bytes.
    pub(crate) fn fail(&mut self, error: impl Display) {
        let ending = if self.has_begun { Ending::Cut } else { Ending::ServerError };
        trace::note_error(&self.context, ending.name(), error);
        self.ending = Some(ending);
    }

    /// Notes that the reply of a NameNode or a DataNode ends a read over WebHDFS.
    pub(crate) fn end_with_status(&mut self, status: StatusCode) {
        if status.is_server_error() {
            self.fail(status);
        } else if status.is_client_error() {
            self.refuse();
        } else {
            self.complete();
        }
    }

    /// Notes that a DataNode or the client's next request takes the read over. This record then counts nothing.
    pub(crate) fn pass_on(&mut self) {
        self.is_passed_on = true;
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        if self.is_passed_on {
            return;
        }
        let has_waited = self.waiting_since.is_some_and(|since| since.elapsed() >= GIVE_UP_WAIT);
        let departure = if has_waited || !self.has_begun { Ending::GaveUp } else { Ending::Left };
        let ending = self.ending.unwrap_or(departure);
        let counts = &self.part.counts;
        counts.endings.add(ending);
        if !self.has_begun {
            counts.waits.observe(self.began.elapsed());
        }
        if self.context.has_active_span() {
            let span = self.context.span();
            span.set_attributes(self.file.as_ref().map(|file| KeyValue::new("hdfs.path", Arc::clone(file))));
            span.set_attribute(KeyValue::new("hdfs.bytes_sent", self.bytes as i64));
            trace::end(&self.context, ending);
        }
    }
}
