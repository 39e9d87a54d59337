//! Requests byte by byte, as clients of other releases might make them.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use naming::NodeId;
use naming_directory::Bytes;
use naming_directory_transport::wire::{Response, response::Body};
use naming_directory_transport::{Channel, Receive};
use prost::Message;

use super::{Cluster, PATIENCE, node};

struct Answers(Sender<Bytes>);

impl Receive for Answers {
    fn receive(&self, _: NodeId, _: Channel, message: Bytes) {
        // Who asked may have gone.
        drop(self.0.send(message));
    }
}

/// Sends these requests at once from node 50 to node 1, and returns the answers.
pub fn ask<const N: usize>(cluster: &Cluster, requests: [Vec<u8>; N]) -> [Body; N] {
    let (sender, answers) = channel();
    cluster.network.attach(node(50), Arc::new(Answers(sender)));
    for request in requests {
        assert!(cluster.network.transport(node(50)).send(node(1), Channel::Request, request.into()));
    }
    [(); N].map(|()| Response::decode(answers.recv_timeout(PATIENCE).unwrap()).unwrap().body.unwrap())
}
