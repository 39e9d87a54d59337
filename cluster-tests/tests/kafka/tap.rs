//! A TCP proxy in front of the broker that records the node's fetch requests.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::spawn;

use bytes::Bytes;
use cluster_tests::wait;
use kafka_protocol::messages::{ApiKey, FetchRequest, RequestHeader};
use kafka_protocol::protocol::Decodable as _;

use crate::{BROKER, PATIENCE};

/// The address that the broker has to advertise.
pub(crate) const TAP: &str = "127.0.0.1:19095";

pub(crate) struct Tap(Receiver<FetchRequest>);

impl Tap {
    pub(crate) fn start() -> Self {
        let (listener, (sender, receiver)) = (TcpListener::bind(TAP).unwrap(), channel());
        spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(broker) = TcpStream::connect(BROKER) else { continue };
                let (mut from, mut to, sender) =
                    (broker.try_clone().unwrap(), client.try_clone().unwrap(), sender.clone());
                spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
                spawn(move || (forward(&client, &broker, &sender), broker.shutdown(Shutdown::Both)));
            }
        });
        Self(receiver)
    }

    /// Returns whether a request that matches has passed since the last wait.
    pub(crate) fn has_seen(&self, matches: impl Fn(&FetchRequest) -> bool) -> bool {
        self.0.try_iter().any(|request| matches(&request))
    }

    /// Waits for a new request that matches.
    pub(crate) fn wait(&self, what: &str, matches: impl Fn(&FetchRequest) -> bool) -> FetchRequest {
        self.0.try_iter().for_each(drop);
        wait::until(what, PATIENCE, || self.0.try_iter().find(&matches)).unwrap()
    }
}

fn forward(mut client: &TcpStream, mut broker: &TcpStream, fetches: &Sender<FetchRequest>) -> io::Result<()> {
    loop {
        let mut len = [0; 4];
        client.read_exact(&mut len)?;
        let mut message = vec![0; u32::from_be_bytes(len) as usize];
        client.read_exact(&mut message)?;
        broker.write_all(&[&len[..], &message].concat())?;
        let mut message = Bytes::from(message);
        if let Ok(header) = RequestHeader::decode(&mut message.clone(), 1)
            && header.request_api_key == ApiKey::Fetch as i16
            && header.client_id.as_deref() == Some("smartswitch")
        {
            RequestHeader::decode(&mut message, 2).unwrap();
            _ = fetches.send(FetchRequest::decode(&mut message, header.request_api_version).unwrap());
        }
    }
}
