//! `stats` as a text command.

use std::io::Write as _;

use memcached_bridge::protocol::{ProtocolError, render};

use super::groups::Group;
use super::listings;
use crate::session::Scene;
use crate::store::Busy;

/// Answers the `stats` command in `line`, which comes without its end.
pub(in crate::session) fn answer(line: &[u8], scene: Scene<'_>, out: &mut Vec<u8>) -> Result<(), Busy> {
    let mut arguments = line.split(|&byte| byte == b' ').filter(|token| !token.is_empty()).skip(1);
    let group = match arguments.next() {
        None => Some(Group::General),
        Some(b"settings") => Some(Group::Settings),
        Some(b"conns") => Some(Group::Connections),
        Some(b"reset") => {
            scene.store().reset_counters_if(scene.patience)?;
            out.extend_from_slice(b"RESET\r\n");
            return Ok(());
        }
        Some(b"detail") => return detail(arguments.next(), scene, out),
        Some(b"cachedump") => return listings::cachedump(arguments, scene, out),
        Some(name) => Group::of_store(name),
    };
    let Some(group) = group else {
        render::error(out, ProtocolError::UnknownCommand);
        return Ok(());
    };
    group.rows(scene, &mut |name, value| {
        // A vector takes every byte.
        _ = write!(out, "STAT {name} {value}\r\n");
    })?;
    render::end(out);
    Ok(())
}

fn detail(mode: Option<&[u8]>, scene: Scene<'_>, out: &mut Vec<u8>) -> Result<(), Busy> {
    match mode {
        Some(b"dump") => return listings::prefixes(scene, out),
        Some(mode @ (b"on" | b"off")) => {
            scene.store().count_prefixes(mode == b"on");
            out.extend_from_slice(b"OK\r\n");
        }
        _ => out.extend_from_slice(b"CLIENT_ERROR usage: stats detail on|off|dump\r\n"),
    }
    Ok(())
}
