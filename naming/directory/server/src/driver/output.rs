//! Handles the output of groups.

use naming_directory::ShardId;
use naming_directory::group::Outgoing;
use naming_directory::replica::{Output, Replica};
use naming_directory_transport::Channel;
use naming_directory_transport::wire::FailureKind;

use super::{Driver, MAX_SHARDS};
use crate::counters::count;
use crate::snapshots::Job;

impl Driver {
    /// Polls all changed groups until they have no more output.
    pub(super) fn drive(&mut self) {
        while let Some(shard) = self.dirty.pop_first() {
            let Some(replica) = self.replicas.get_mut(&shard) else { continue };
            match replica.poll() {
                Ok(output) if output.is_empty() => {
                    self.quiet_ticks = self.quiet_ticks.min(replica.group().quiet_ticks());
                }
                Ok(output) => {
                    self.dirty.insert(shard);
                    self.handle_output(shard, output);
                }
                Err(error) => self.fail(shard, &error),
            }
        }
    }

    fn handle_output(&mut self, shard: ShardId, output: Output) {
        for begin in output.split {
            let child = shard.split_off(begin.state.position());
            self.splits.began(shard, child);
            // A restart executes the log again. A shard that this node gave up since must not begin again.
            let known = self.replicas.contains_key(&child) || self.retired.contains_key(&child);
            if !known && self.creating.insert(child) {
                count(&self.shared.counters.shards_split);
                tracing::info!(%shard, %child, names = %begin.state.range(), "split a shard");
                self.snapshots.submit(Job::Create { shard: child, begin: Box::new(begin) });
            }
        }
        self.send(shard, output.send);
        if let Some(unsynced) = output.persist {
            self.writer.push(shard, unsynced);
        }
        for (request, reply) in output.replies {
            self.reply(request.0, reply);
        }
        for request in output.abandoned {
            let text = "leadership changed before the command was committed";
            self.fail_request(request.0, FailureKind::Unknown, text);
        }
        for read in output.reads {
            self.serve_read(shard, read.0);
        }
        for read in output.failed_reads {
            self.fail_request(
                read.0,
                FailureKind::Busy,
                "no majority of the shard's members confirmed the read",
            );
        }
        if !output.changes.is_empty() {
            self.notify_watchers(shard);
        }
        if let (Some(writer), Some(replica)) = (output.snapshot, self.replicas.get(&shard)) {
            let position = replica.state().position();
            self.snapshots.submit(Job::Take { shard, position, writer: Box::new(writer) });
        }
    }

    pub(super) fn send(&mut self, shard: ShardId, messages: Vec<Outgoing>) {
        for message in messages {
            match message.snapshot {
                Some(position) => {
                    let (to, announcement) = (message.to, message.bytes.into());
                    self.snapshots.submit(Job::Send { shard, to, position, announcement });
                }
                None => {
                    if let Some(packet) = self.outbox.push(message.to, shard, &message.bytes) {
                        self.shared.send(message.to, Channel::Raft, packet);
                    }
                }
            }
        }
    }

    /// The replica of a shard, marked as changed.
    pub(super) fn touch(&mut self, shard: ShardId) -> Option<&mut Replica> {
        self.dirty.insert(shard);
        self.replicas.get_mut(&shard)
    }

    /// Stops a failed replica. The others continue.
    pub(super) fn fail(&mut self, shard: ShardId, error: &dyn std::error::Error) {
        tracing::error!(%error, %shard, "stopped a failed replica of the directory");
        // Messages can name any number of shards. A failure that is not stored here will occur again.
        if self.failed.len() < MAX_SHARDS {
            self.failed.insert(shard, error.to_string());
        }
        self.give_up(shard);
    }

    /// Removes a replica from memory. Its files stay.
    pub(super) fn give_up(&mut self, shard: ShardId) {
        self.replicas.remove(&shard);
        self.fail_all_of(shard);
        self.snapshots.submit(Job::Cancel { shard });
    }
}
