//! The channels that a node serves, declared before its endpoint exists.

use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc};

use crate::channel::{Calls, Messages, Streams};
use crate::chunks::Bounds;
use crate::inbox::{self, Message, MessageInbox};
use crate::incoming::{IncomingCall, IncomingStream, Takers};
use crate::serve::{BothWays, Served, Service};
use crate::shared::Shared;
use crate::tcp::server::TcpServer;

/// A set of served channels. Each channel is declared once, and has one receiver.
///
/// Clones deliver to the same receivers. So each attempt to bind an endpoint can [take](crate::Builder::new) a clone, and the
/// receivers outlive the attempts that fail. Peers are refused on a channel whose receiver has been dropped.
///
/// # Panics
/// Its methods panic if a channel's number is served already. The channels of a binary are constants.
#[derive(Clone, Default)]
pub struct Services {
    pub(crate) served: Served,
    /// Passes the bound endpoint to the [`TcpServer`], if there is one.
    pub(crate) tcp: Option<mpsc::Sender<Arc<Shared>>>,
}

impl Services {
    /// Serves messages: they wait in the inbox.
    pub fn messages(&mut self, channel: &Messages) -> MessageInbox {
        let (sink, inbox) = inbox::messages(channel);
        self.serve(channel.number, channel.name, Service::Messages(sink));
        inbox
    }

    /// Serves messages: each is given to `take` at once, by the task that reads its peer's. It must not wait, and bounds itself
    /// what it keeps.
    pub fn messages_to(&mut self, channel: &Messages, take: impl Fn(Message) + Send + Sync + 'static) {
        let sink = inbox::messages_to(channel, take);
        self.serve(channel.number, channel.name, Service::Messages(sink));
    }

    /// Serves calls: each waits to be taken and [replied](IncomingCall::reply) to.
    pub fn calls(&mut self, channel: &Calls) -> mpsc::Receiver<IncomingCall> {
        let (sender, receiver) = mpsc::channel(channel.concurrent);
        let service = BothWays {
            slots: Arc::new(Semaphore::new(channel.concurrent)),
            inbound: Bounds { channel: channel.name, max: channel.max_request_bytes },
            outbound: Bounds { channel: channel.name, max: channel.max_reply_bytes },
            takers: Takers::Calls(sender),
        };
        self.serve(channel.number, channel.name, Service::BothWays(service));
        receiver
    }

    /// Serves streams.
    pub fn streams(&mut self, channel: &Streams) -> mpsc::Receiver<IncomingStream> {
        let (sender, receiver) = mpsc::channel(channel.concurrent);
        let service = BothWays {
            slots: Arc::new(Semaphore::new(channel.concurrent)),
            inbound: Bounds::from(channel),
            outbound: Bounds::from(channel),
            takers: Takers::Streams(sender),
        };
        self.serve(channel.number, channel.name, Service::BothWays(service));
        receiver
    }

    /// Returns the server that answers calls and streams over TCP too.
    pub fn tcp_server(&mut self) -> TcpServer {
        let (sender, receiver) = mpsc::channel(1);
        self.tcp = Some(sender);
        TcpServer(receiver)
    }

    fn serve(&mut self, number: u8, name: &'static str, service: Service) {
        let before = self.served.insert(number, service);
        assert!(before.is_none(), "channel {number} ({name}) is served twice");
    }
}
