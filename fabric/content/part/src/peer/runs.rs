//! Streams ranges of files and blocks to peers. A peer is a reader like any other, and costs no more while it stands still.

use std::sync::Arc;

use fabric_content::Content;
use fabric_content::chunk::{self, CHUNK_LEN};
use fabric_content::outside::PeerRead;
use fabric_content::read::wire::{FrameHeader, decode_read};
use fabric_content::read::{Intent, Reader, Seek};
use fabric_quic::{ChunkSender, IncomingStream};
use fabric_store::Chunk;
use opentelemetry::trace::FutureExt as _;
use tokio::sync::mpsc;

use crate::bandwidth::Limiter;
use crate::trace;

pub(crate) async fn serve(
    mut streams: mpsc::Receiver<IncomingStream>,
    content: Content,
    limiter: Arc<Limiter>,
) {
    while let Some(IncomingStream { opening, sender, .. }) = streams.recv().await {
        let Some((read, place)) = allowed(&opening).filter(|_| sender.is_tcp()) else { continue };
        let context = trace::answer(read.object.name.as_name(), &place);
        let seek = (read.intent == Intent::Seek && read.stripe.is_none()).then(|| Seek::at(read.range.start));
        let sending = Sending { content: content.clone(), reader: content.read_for_peer(read), seek, sender };
        tokio::spawn(sending.run(Arc::clone(&limiter)).with_context(context));
    }
}

/// Decodes a request. Objects of HTTP origins need a reader's permission, so they leave by the tunnel only.
fn allowed(request: &[u8]) -> Option<(PeerRead, Vec<u8>)> {
    decode_read(request).filter(|(read, _)| !fabric_web::name::is_web(read.object.name.as_name()))
}

struct Sending {
    content: Content,
    reader: Reader,
    /// Present if the peer's client may want only the first bytes. It gets them before a whole chunk has crossed the link.
    seek: Option<Seek>,
    sender: ChunkSender,
}

impl Sending {
    /// Sends frames up to the first missing byte. `None` resets the stream.
    async fn run(mut self, limiter: Arc<Limiter>) -> Option<()> {
        while !self.reader.rest().is_empty() {
            let Some((header, entry, end)) = self.peek().await else { break };
            self.send(header, entry, &limiter).await?;
            self.content.count_sent(header.len);
            self.reader.consume(end);
        }
        self.sender.finish().ok()
    }

    /// Returns the next frame, and the position behind it. `None` if it is missing, or the peer has left.
    async fn peek(&mut self) -> Option<(FrameHeader, Chunk, u64)> {
        let fragment = tokio::select! {
            biased;
            fragment = self.reader.peek() => fragment,
            () = self.sender.closed() => return None,
        };
        let Ok(fragment) = fragment else {
            self.content.note_missing(self.reader.object().chunk(self.reader.rest().start / CHUNK_LEN).ok()?);
            return None;
        };
        let mut wanted = self.reader.rest().clone();
        if let Some(seek) = self.seek {
            wanted.end = wanted.end.min(seek.frame_end(wanted.start));
        }
        let fragment_end = fragment.range().end;
        let (start, entry) = fragment.into_entry(&wanted)?;
        let end = fragment_end.min(start + chunk::data(&entry.bytes)?.len() as u64);
        Some((FrameHeader { start, len: entry.bytes.len(), digest: entry.digest() }, entry, end))
    }

    /// Sends a frame. While the budget is short, it goes in pieces, and is looked up again for each.
    async fn send(&mut self, header: FrameHeader, mut entry: Chunk, limiter: &Limiter) -> Option<()> {
        let mut sent = 0;
        loop {
            let piece = self.content.budget().lend(&entry.bytes, entry.bytes.slice(sent..));
            drop(entry);
            tokio::select! {
                biased;
                () = limiter.acquire(piece.len()) => {}
                () = self.sender.closed() => return None,
            }
            if sent == 0 {
                self.sender.send(header.encode().into()).await.ok()?;
            }
            sent += piece.len();
            self.sender.send(piece).await.ok()?;
            if sent == header.len {
                return Some(());
            }
            (_, entry, _) = self.peek().await.filter(|(again, ..)| *again == header)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use fabric_content::Object;
    use fabric_content::read::Intent;
    use fabric_content::read::wire::encode_read;

    use super::*;

    #[test]
    fn a_name_is_not_enough_to_read_an_object_of_an_http_origin() {
        for (name, is_allowed) in [("/files/a/b/v=1", true), ("/web/a/b/c/v=1", false)] {
            let object = Object { name: name.parse().unwrap(), length: 5 };
            let read = PeerRead {
                object,
                range: 0..5,
                stripe: None,
                intent: Intent::Whole,
                may_fetch: false,
                pooled: None,
            };
            assert_eq!(allowed(&encode_read(&read, Vec::new())).is_some(), is_allowed);
        }
    }
}
