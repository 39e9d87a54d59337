//! Requests byte by byte, as clients of other releases might make them.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};

use naming::NodeId;
use naming_directory::Bytes;
use naming_directory_transport::wire::{Response, response::Body};
use naming_directory_transport::{Channel, Network, Receive};
use prost::Message;

use super::PATIENCE;

/// A client that knows one server, and says to it what it is told.
pub struct Raw {
    network: Network,
    own: NodeId,
    server: NodeId,
    answers: Receiver<Bytes>,
}

struct Answers(Mutex<Sender<Bytes>>);

impl Receive for Answers {
    fn receive(&self, _: NodeId, _: Channel, message: Bytes) {
        // Who asked may have gone.
        drop(self.0.lock().unwrap().send(message));
    }
}

impl Raw {
    pub fn new(network: &Network, own: NodeId, server: NodeId) -> Self {
        let (sender, answers) = channel();
        network.attach(own, std::sync::Arc::new(Answers(Mutex::new(sender))));
        Self { network: network.clone(), own, server, answers }
    }

    /// What is answered to these bytes.
    pub fn ask(&self, message: Vec<u8>) -> Body {
        assert!(self.network.transport(self.own).send(self.server, Channel::Request, message.into()));
        let answer = self.answers.recv_timeout(PATIENCE).unwrap();
        Response::decode(answer).unwrap().body.unwrap()
    }
}
