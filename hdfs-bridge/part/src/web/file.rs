//! Serves a range of a file over HTTP, block by block.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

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

use crate::HdfsPart;
use crate::blocks::Located;
use crate::namenode::{NameNodeClient, Reply};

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
pub(super) async fn read(part: &Arc<HdfsPart>, open: &Open, blocks: Cacheable) -> Result<Response, BoxError> {
    let Cacheable { mut namenode, pieces, room } = blocks;
    let reader = namenode.reader("smartswitch-webhdfs").await?;
    let (blocks, ranges): (Vec<_>, Vec<_>) = pieces.into_iter().unzip();
    let length: u64 = ranges.iter().map(|range| range.end - range.start).sum();
    let (part, file) = (Arc::clone(part), Some(Arc::from(&*open.file)));
    let (blocks, counted) = (Located { file: file.clone(), blocks }.known(), Arc::clone(&part));
    let streams = stream::iter(blocks.zip(ranges)).then(move |(known, range)| {
        // The locations stay in memory until the client has the last block.
        let _held = &room;
        let (part, reader) = (Arc::clone(&part), reader.clone());
        async move { part.open_on_behalf(known, &reader, range).await.map(data) }
    });
    counted.counts.reads.fetch_add(1, Ordering::Relaxed);
    let count = move |data: &Bytes| counted.counts.served(data.len() as u64, file.as_ref());
    let mut rest = streams.try_flatten().inspect_ok(count).boxed();
    // An error before the first byte still leaves the way to a DataNode. A later one ends the connection.
    let first = rest.try_next().await?;
    let reply = Response::builder()
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header(header::CONTENT_LENGTH, length);
    Ok(reply.body(Body::from_stream(stream::iter(first.map(Ok)).chain(rest)))?)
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
