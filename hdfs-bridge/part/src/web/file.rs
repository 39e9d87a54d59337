//! Serves a range of a file over HTTP, block by block.

use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use axum::body::Body;
use axum::http::header;
use axum::response::Response;
use bytes::Bytes;
use fabric_content::OriginError;
use fabric_content::read::Reader;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use hdfs_bridge::locations::Served;
use hdfs_bridge::web::{Open, pieces};
use node_budget::Reservation;
use node_part::BoxError;
use opentelemetry::trace::FutureExt as _;

use crate::HdfsPart;
use crate::blocks::Located;
use crate::namenode::{NameNodeClient, Reply};
use crate::record::Record;

/// A read whose blocks the node can serve.
pub(super) struct Cacheable {
    namenode: NameNodeClient,
    pieces: Vec<(Served, Range<u64>)>,
    room: Reservation,
}

/// Finds the blocks of a read. `None` if the bytes are to come from a DataNode.
///
/// The NameNode with this index is asked as the client's user each time. So it checks the permissions, also of a cached file.
pub(super) async fn locate(
    part: &HdfsPart,
    namenode: usize,
    open: &Open,
) -> Result<Option<Cacheable>, BoxError> {
    if !part.config.paths.has(Some(&open.file)) {
        return Ok(None);
    }
    let address = &part.config.namenodes[namenode].address;
    let mut namenode = NameNodeClient::open(address, &open.user, part.content.budget()).await?;
    let Reply { result, room } = namenode.locate(&open.file, open.range.clone()).await?;
    Ok(pieces(&result, open.range.clone()).map(|pieces| Cacheable { namenode, pieces, room }))
}

/// Returns the reply with the bytes of a file.
pub(super) async fn read(
    part: &Arc<HdfsPart>,
    open: &Open,
    blocks: Cacheable,
    mut record: Record,
) -> Result<Response, BoxError> {
    let Cacheable { mut namenode, pieces, room } = blocks;
    let reader = namenode.reader("smartswitch-webhdfs").await.inspect_err(|_| record.pass_on())?;
    let (blocks, ranges): (Vec<_>, Vec<_>) = pieces.into_iter().unzip();
    let length: u64 = ranges.iter().map(|range| range.end - range.start).sum();
    let file = Some(Arc::from(&*open.file));
    record.set_file(file.clone());
    let part = Arc::clone(part);
    let streams = stream::iter(Located { file, blocks }.known().zip(ranges)).then(move |(known, range)| {
        // The locations stay in memory until the client has the last block.
        let _held = &room;
        let (part, reader) = (Arc::clone(&part), reader.clone());
        async move { part.open_on_behalf(known, &reader, range).await.map(data) }
    });
    let mut all = streams.try_flatten().with_context(record.context.clone()).boxed();
    // An error before the first byte still leaves the way to a DataNode. A later one ends the connection.
    let first = all.try_next().await.inspect_err(|error| match error {
        OriginError::Refused(_) => record.refuse(),
        _ => record.fail(error),
    })?;
    record.note_first_bytes();
    let body = recorded(stream::iter(first.map(Ok)).chain(all), length, record);
    let reply = Response::builder()
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header(header::CONTENT_LENGTH, length);
    Ok(reply.body(Body::from_stream(body))?)
}

/// Returns a body of `length` bytes that tells `record` how far it has come.
fn recorded(
    mut body: impl Stream<Item = Result<Bytes, OriginError>> + Unpin,
    length: u64,
    mut record: Record,
) -> impl Stream<Item = Result<Bytes, OriginError>> {
    if length == 0 {
        record.complete();
    }
    stream::poll_fn(move |task| {
        let polled = body.poll_next_unpin(task);
        record.waiting_since = polled.is_pending().then(|| record.waiting_since.unwrap_or_else(Instant::now));
        match &polled {
            Poll::Ready(Some(Ok(data))) => {
                let sent = record.count_sent(data.len() as u64);
                if sent == length {
                    record.complete();
                }
            }
            Poll::Ready(Some(Err(error))) => record.fail(error),
            Poll::Ready(None) | Poll::Pending => {}
        }
        polled
    })
}

/// Yields exactly the bytes of a range of a block.
fn data(reader: Reader) -> impl Stream<Item = Result<Bytes, OriginError>> {
    stream::try_unfold(reader, |mut reader| async move {
        if reader.rest().is_empty() {
            return Ok(None);
        }
        let (_, data) = reader.next().await?;
        Ok(Some((data, reader)))
    })
}
