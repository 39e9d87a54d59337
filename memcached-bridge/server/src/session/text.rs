//! Lines: parsed, answered, refused.

use memcached_bridge::protocol::{
    Dialect, Head, Invalid, Keys, Protocol, ProtocolError, Request, Verb, ascii::line_of, render,
};

use super::admin::{self, Answer};
use super::ascii::{Stop, Stopped};
use super::{Scene, Session, Step, ascii, is_too_large, key_of, meta, stats};
use crate::store::NotNow;

impl Session {
    /// Carries out the text command at the front of `input`.
    pub(super) fn step_text(
        &mut self,
        input: &[u8],
        scene: Scene<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Step, NotNow> {
        let (mut request, mut len, block) = match Protocol::Text.parse_head(input).known() {
            Head::Complete { request, consumed, block } => (request, consumed, block),
            Head::Incomplete => {
                self.searched = input.len();
                return Ok(Step::Incomplete);
            }
            Head::Invalid(invalid) if invalid.error == ProtocolError::UnknownCommand => {
                return self.administer(invalid, input, scene, out);
            }
            Head::Invalid(invalid) => return Ok(self.refuse_text(invalid, out)),
        };
        let quiet = request.quiet && request.dialect == Dialect::Ascii;
        if let Some(block) = block {
            if is_too_large(&request, block.value_len, scene)? {
                let (error, swallow) = (ProtocolError::TooLarge, block.wire_len());
                return Ok(self.refuse_text(Invalid { error, quiet, consumed: len, swallow }, out));
            }
            let Some(wire) = self.data_block(input, len, block) else { return Ok(Step::Incomplete) };
            len += wire.len();
            let (value, end) = wire.split_at(block.value_len);
            if end != b"\r\n" {
                scene.count_change(&request, &key_of(&request));
                let (error, swallow) = (ProtocolError::BadDataChunk, 0);
                return Ok(self.refuse_text(Invalid { error, quiet, consumed: len, swallow }, out));
            }
            request.value = value;
        }
        if request.verb == Verb::Stats {
            stats::text::answer(line_of(input), scene, out)?;
            return Ok(Step::Done { len });
        }
        self.answer_text(request, len, scene, out)
    }

    /// Answers a line that is no command of the protocol, but may be one that administers the server.
    fn administer(
        &mut self,
        invalid: Invalid,
        input: &[u8],
        scene: Scene<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Step, NotNow> {
        let len = invalid.consumed;
        match admin::answer(line_of(input)) {
            Answer::Unknown => Ok(self.refuse_text(invalid, out)),
            Answer::Close => Ok(Step::Close),
            Answer::Silent => Ok(Step::Done { len }),
            Answer::Line(line) => {
                out.extend_from_slice(line.as_bytes());
                out.extend_from_slice(b"\r\n");
                Ok(Step::Done { len })
            }
            Answer::Dump(..) if self.is_datagram => {
                out.extend_from_slice(b"CLIENT_ERROR lru crawler disabled\r\n");
                Ok(Step::Done { len })
            }
            Answer::Dump(form, classes) => Ok(self.dump(form, classes, len, scene, out)?),
        }
    }

    fn refuse_text(&mut self, invalid: Invalid, out: &mut Vec<u8>) -> Step {
        if !invalid.quiet {
            render::error(out, invalid.error);
        }
        if invalid.is_fatal() {
            return Step::Close;
        }
        self.swallow = invalid.swallow;
        Step::Done { len: invalid.consumed }
    }

    fn answer_text(
        &mut self,
        mut request: Request<'_>,
        len: usize,
        scene: Scene<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Step, NotNow> {
        match (request.dialect, request.verb) {
            (_, Verb::Quit) => return Ok(Step::Close),
            (_, Verb::Get | Verb::Gets | Verb::Gat | Verb::Gats) => {
                if let (Some(left), Keys::List(list)) = (self.unanswered, request.keys) {
                    request.keys = Keys::List(&list[list.len().saturating_sub(left)..]);
                }
                let retrieved = ascii::retrieve(&request, scene, out);
                self.unanswered = retrieved.as_ref().err().map(|stopped| stopped.left);
                match retrieved {
                    Ok(()) => {}
                    Err(Stopped { why: Stop::Enough, .. }) => return Ok(Step::Yield),
                    Err(Stopped { why: Stop::NotNow(why), .. }) => return Err(why),
                }
            }
            (Dialect::Meta(flags), _) => meta::answer(&request, flags, scene, out)?,
            _ if request.quiet => ascii::answer(&request, scene, &mut Vec::new())?,
            _ => ascii::answer(&request, scene, out)?,
        }
        Ok(Step::Done { len })
    }
}
