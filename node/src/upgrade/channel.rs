//! The messages between the old and the new process. They are JSON on a Unix socket, which is the standard input of the new process.
//!
//! The two may be of different releases. So a new field needs a default, and none may be renamed.

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::UpgradeError;
use super::condition::Condition;

/// Maximum length of a message. The longest has the texts of a configuration.
const MAX_BYTES: u64 = 32 << 20;

/// The first message of the old process.
#[derive(Deserialize, Serialize)]
pub(super) struct Offer {
    /// The path that upgrades start.
    pub(super) binary: PathBuf,
    /// Whether the old process has dropped the capabilities for eBPF. Its children cannot get them back.
    pub(super) lacks_ebpf: bool,
    /// The parts that must not be left waiting.
    pub(super) running_parts: Vec<String>,
    /// The problems that the node has already. They do not fail the check.
    pub(super) known_problems: Vec<String>,
    /// The names and texts of the configuration in force, if the old binary is started again.
    pub(super) rollback: Option<Vec<(String, String)>>,
    /// The condition that the new process must reach.
    pub(super) condition: Condition,
    /// The interface or the bridge at which the old process has its packet path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) interface: Option<String>,
}

/// The messages of the new process, in their order.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Progress {
    Started { pid: u32 },
    Checked { version: String },
    Serving,
    Failed(UpgradeError),
}

/// Returns the new process's end of the channel.
pub(super) fn inherited() -> io::Result<UnixStream> {
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

pub(super) fn send(mut channel: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    channel.write_all(&serde_json::to_vec(message)?)
}

/// Reads one message. There is no buffer, because it would swallow the descriptors that follow.
pub(super) fn receive<T: DeserializeOwned>(channel: &UnixStream) -> io::Result<T> {
    Ok(T::deserialize(&mut serde_json::Deserializer::from_reader(channel.take(MAX_BYTES)))?)
}

#[cfg(test)]
mod tests {
    use test_kit::random::Random;

    use super::*;

    /// The messages of release 0.8.0, which later releases must understand too.
    const OFFER: &str = r#"{"binary":"/a","lacks_ebpf":true,"running_parts":["b"],"known_problems":["c"],"rollback":[["d","e"]],"condition":{"sound_parts":["b"],"has_lease":true,"ports":[80]}}"#;
    const PROGRESS: [&str; 5] = [
        r#"{"started":{"pid":7}}"#,
        r#"{"checked":{"version":"0.8.0"}}"#,
        r#""serving""#,
        r#"{"failed":{"failed":"a"}}"#,
        r#"{"failed":{"needs_restart":"a"}}"#,
    ];

    /// Returns a channel whose other end has sent `bytes`, and has closed.
    fn channel_with(bytes: &[u8]) -> UnixStream {
        let (mut sender, receiver) = UnixStream::pair().unwrap();
        sender.write_all(bytes).unwrap();
        receiver
    }

    fn assert_framing<T: DeserializeOwned + Serialize>(message: &str, random: &mut Random) {
        let (following, mut unread) = (random.bytes(8), Vec::new());
        let mut channel = channel_with(&[message.as_bytes(), &following].concat());
        assert_eq!(serde_json::to_string(&receive::<T>(&channel).unwrap()).unwrap(), message);
        channel.read_to_end(&mut unread).unwrap();
        assert_eq!(unread, following);

        let truncated = channel_with(&message.as_bytes()[..random.below(message.len())]);
        assert_eq!(receive::<T>(&truncated).err().unwrap().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_message_is_read_exactly_to_its_end_and_a_truncated_one_means_a_dead_process() {
        for mut random in (0..200).map(Random::new) {
            assert_framing::<Offer>(OFFER, &mut random);
            assert_framing::<Progress>(random.choose(&PROGRESS), &mut random);
        }
    }
}
