//! UDP: one socket, one task.
//!
//! An address outside `clients` gets no reply, not even an error.
//!
//! A request for an item on disk gets a task of its own, so that others do not wait for the disk.

use std::net::SocketAddr;
use std::sync::Arc;

use memcached_server::session::Session;
use memcached_server::session::datagram::{Exchange, NoReply, Proceeded, Request};
use memcached_server::store::disk::Wanted;
use node_part::limits;
use tokio::net::UdpSocket;
use tokio::sync::watch;

use super::Shared;
use super::counters::add;
use super::turn::Turn;

/// The longest reply, in bytes.
const REPLY_BYTES: usize = 16 << 20;
/// The longest datagram.
const DATAGRAM_BYTES: usize = 65_535;

/// Serves until `draining` turns true.
pub(super) async fn serve(socket: UdpSocket, shared: Arc<Shared>, mut draining: watch::Receiver<bool>) {
    let socket = Arc::new(socket);
    let (mut buffer, mut out) = (vec![0; DATAGRAM_BYTES], Vec::new());
    let mut turn = Turn::default();
    loop {
        if turn.is_over() {
            tokio::task::yield_now().await;
            turn = Turn::default();
        }
        let received = tokio::select! {
            biased;
            received = socket.recv_from(&mut buffer) => received,
            _ = draining.wait_for(|draining| *draining) => return,
        };
        match received {
            Ok((len, client)) => {
                answer(&socket, &shared, &buffer[..len], client, &mut out).await;
                turn.count(len + out.len());
            }
            // An earlier reply found no one: the system reports it here.
            Err(error) => tracing::debug!(%error, "a datagram could not be received"),
        }
    }
}

async fn answer(
    socket: &Arc<UdpSocket>,
    shared: &Arc<Shared>,
    datagram: &[u8],
    client: SocketAddr,
    out: &mut Vec<u8>,
) {
    add(&shared.counters.datagrams_received, 1);
    shared.server.facts.bytes_read.add(datagram.len() as u64);
    out.clear();
    if !limits::is_allowed(&shared.config.clients, client.ip()) {
        return add(&shared.counters.refused_clients, 1);
    }
    let Ok(request) = Request::read(datagram) else { return add(&shared.counters.datagrams_invalid, 1) };
    let mut exchange = Exchange::new(Session::new());
    match exchange.proceed(request.commands, &shared.server, shared.clock.now(), REPLY_BYTES, out) {
        Ok(Proceeded::OnDisk(wanted)) => {
            let (datagram, out) = (datagram.to_vec(), std::mem::take(out));
            let waiting = Waiting { datagram, client, exchange, out };
            tokio::spawn(waiting.answer(wanted, Arc::clone(socket), Arc::clone(shared)));
        }
        ended => reply(socket, shared, request, client, ended, out).await,
    }
}

/// A request for an item on disk.
struct Waiting {
    datagram: Vec<u8>,
    client: SocketAddr,
    exchange: Exchange,
    out: Vec<u8>,
}

impl Waiting {
    async fn answer(self, wanted: Wanted, socket: Arc<UdpSocket>, shared: Arc<Shared>) {
        let Self { datagram, client, mut exchange, mut out } = self;
        let Ok(request) = Request::read(&datagram) else { return };
        let mut proceeded = Ok(Proceeded::OnDisk(wanted));
        while let Ok(Proceeded::OnDisk(wanted)) = proceeded {
            if !shared.load(wanted).await {
                exchange.pass_over(wanted);
            }
            let now = shared.clock.now();
            proceeded = exchange.proceed(request.commands, &shared.server, now, REPLY_BYTES, &mut out);
        }
        reply(&socket, &shared, request, client, proceeded, &out).await;
    }
}

/// Sends the reply to a request that was carried out, if there is one.
async fn reply(
    socket: &UdpSocket,
    shared: &Shared,
    request: Request<'_>,
    client: SocketAddr,
    ended: Result<Proceeded, NoReply>,
    out: &[u8],
) {
    let (counters, facts) = (&shared.counters, &shared.server.facts);
    match ended {
        Ok(Proceeded::Replied) => {}
        // A closed store answers no more.
        Ok(Proceeded::Busy | Proceeded::OnDisk(_)) | Err(NoReply::Quiet) => return,
        Err(NoReply::TooLong) => return add(&counters.send_failed, 1),
        Err(NoReply::NoFrame | NoReply::NotSingle | NoReply::Incomplete) => {
            return add(&counters.datagrams_invalid, 1);
        }
    }
    let (reply, mut datagram) = (request.reply(out), Vec::new());
    for sequence in 0..reply.datagrams() {
        reply.write(sequence, &mut datagram);
        match socket.send_to(&datagram, client).await {
            Ok(len) => {
                add(&counters.datagrams_sent, 1);
                facts.bytes_written.add(len as u64);
            }
            Err(_) => add(&counters.send_failed, 1),
        }
    }
}
