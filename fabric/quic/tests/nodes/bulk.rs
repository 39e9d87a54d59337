//! Bulk replies over TCP, and the fallback to QUIC.

use bytes::Bytes;
use fabric_quic::{Config, IncomingStream, TcpReply};
use tokio::net::TcpListener;

use crate::stranger::Stranger;
use crate::support::{ASK, Ca, FLOW, NOBODY, Node, config, soon, until};

/// Returns two nodes. The second one echoes calls, and has not opened its TCP port yet.
fn pair(ca: &Ca, config: Config) -> (Node, Node) {
    let (a, mut b) = (ca.node_with(1, config), ca.node(2));
    a.knows(&b);
    b.echo();
    (a, b)
}

async fn assert_echo(a: &Node, b: &Node, len: usize) {
    let request: Vec<u8> = (0..len).map(|index| (index % 251) as u8).collect();
    let download = a.endpoint.download(b.id(), &ASK, request.clone().into(), |len| vec![0; len]);
    assert!(soon("the reply", download).await.unwrap() == [request]);
}

/// Returns both ends of a reply that has begun with an empty chunk.
async fn begin(a: &Node, b: &mut Node) -> (TcpReply, IncomingStream) {
    let request = a.endpoint.request_over_tcp(b.id(), &FLOW, b"request");
    let answer = async {
        let mut stream = b.flow.recv().await.unwrap();
        assert!(stream.sender.is_tcp() && stream.opening == "request" && stream.from == a.id());
        stream.sender.send(Bytes::new()).await.unwrap();
        stream
    };
    let (reply, stream) = soon("the reply", async { tokio::join!(request, answer) }).await;
    (reply.unwrap().unwrap(), stream)
}

#[tokio::test]
async fn replies_of_any_length_use_one_lasting_connection() {
    let (a, mut b) = pair(&Ca::new(), config());
    b.serve_tcp().await;
    for len in [0, 1, 16 << 10, (5 << 20) + 1] {
        assert_echo(&a, &b, len).await;
    }
    assert_eq!(
        ["bulk_over_tcp", "bulk_over_quic", "tcp_connections_dialed"].map(|name| a.count(name)),
        [4, 0, 1]
    );
}

#[tokio::test]
async fn a_peer_that_refuses_tcp_or_is_silent_there_replies_over_quic() {
    for is_silent in [false, true] {
        let (a, b) = pair(&Ca::new(), Config { dial_ms: 3000, ..config() });
        let _listener = if is_silent { Some(TcpListener::bind(b.address()).await.unwrap()) } else { None };
        for _ in 0..3 {
            assert_echo(&a, &b, 1 << 20).await;
        }
        assert_eq!(a.count("bulk_over_quic"), 3);
        assert!(a.endpoint.tcp_fallbacks()[&b.id()].contains(&b.address().to_string()));
    }
}

#[tokio::test]
async fn a_peer_that_opens_its_tcp_port_late_is_dialed_again_soon() {
    let (a, mut b) = pair(&Ca::new(), config());
    assert_echo(&a, &b, 1).await;
    b.serve_tcp().await;
    // The limit counts attempts and not time, so a loaded machine cannot exceed it.
    for _ in 0..200 {
        assert_echo(&a, &b, 1).await;
        if a.count("bulk_over_tcp") > 0 {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    panic!("replies still use QUIC: {:?}", a.endpoint.tcp_fallbacks());
}

#[tokio::test]
async fn a_port_that_is_taken_is_reported() {
    let mut b = Ca::new().node(2);
    let _other = TcpListener::bind(b.address()).await.unwrap();
    tokio::spawn(b.tcp.take().unwrap().run());
    until("the error", || b.endpoint.tcp_error().is_some_and(|error| error.contains("in use"))).await;
}

#[tokio::test]
async fn quic_tells_the_reason_for_a_refusal() {
    let (a, mut b) = pair(&Ca::new(), config());
    b.serve_tcp().await;
    let refused = a.endpoint.download(b.id(), &NOBODY, Bytes::new(), |len| vec![0; len]).await;
    assert!(refused.unwrap_err().to_string().contains("the peer does not serve this channel"));
    assert!(a.endpoint.tcp_fallbacks().is_empty());
}

#[tokio::test]
async fn each_end_notices_when_the_other_gives_up() {
    let (a, mut b) = pair(&Ca::new(), config());
    b.serve_tcp().await;
    let (reply, stream) = begin(&a, &mut b).await;
    drop(reply);
    soon("the cancellation", stream.sender.closed()).await;
    let (mut reply, stream) = begin(&a, &mut b).await;
    drop(stream);
    soon("the error", reply.read(&mut Vec::new())).await.unwrap_err();
}

#[tokio::test]
async fn a_reader_that_stands_still_delays_no_other_reply_and_no_call() {
    let (a, mut b) = pair(&Ca::new(), config());
    b.serve_tcp().await;
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let (reply, IncomingStream { mut sender, .. }) = begin(&a, &mut b).await;
        tokio::spawn(async move { while sender.send(vec![0; 1 << 20].into()).await.is_ok() {} });
        stalled.push(reply);
    }
    assert_echo(&a, &b, 5 << 20).await;
    assert_eq!(a.call(&b, "ping").await.unwrap(), "ping");
}

#[tokio::test]
async fn a_reply_ends_when_its_peer_is_not_trusted_any_more() {
    let (a, mut b) = pair(&Ca::new(), config());
    b.serve_tcp().await;
    let (mut reply, stream) = begin(&a, &mut b).await;
    b.endpoint.reload(Ca::new().identity(b.id())).unwrap();
    soon("the sender's end", stream.sender.closed()).await;
    let error = soon("the receiver's end", reply.read(&mut Vec::new())).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
}

#[tokio::test]
async fn a_revocation_ends_open_and_pooled_connections_in_both_directions() {
    for revokes_sender in [false, true] {
        let (mut a, mut b) = pair(&Ca::new(), config());
        a.echo();
        b.knows(&a);
        b.serve_tcp().await;
        let (mut reply, mut stream) = begin(&a, &mut b).await;
        assert_echo(&a, &b, 1).await;
        if revokes_sender {
            stream.sender.send("already in the socket".into()).await.unwrap();
        }
        let (node, revoked) = if revokes_sender { (&a, &b) } else { (&b, &a) };
        node.endpoint.revoke(&[revoked.id()].into());
        soon("the receiver's end", reply.read(&mut Vec::new())).await.unwrap_err();
        soon("the sender's end", stream.sender.closed()).await;
        a.endpoint.download(b.id(), &ASK, Bytes::new(), |len| vec![0; len]).await.unwrap_err();
        for (from, to) in [(node, revoked), (revoked, node)] {
            let error = from.call(to, "ping").await.unwrap_err().to_string();
            assert!(error.contains("was revoked"), "{error}");
        }
        until("the reason", || revoked.endpoint.revoked_by() == Some(node.id())).await;
        assert_eq!(node.endpoint.revoked_by(), None);
    }
}

#[tokio::test]
async fn a_revoked_node_that_dials_learns_the_reason() {
    let (a, b) = pair(&Ca::new(), config());
    b.endpoint.revoke(&[a.id()].into());
    a.call(&b, "ping").await.unwrap_err();
    assert_eq!((a.endpoint.revoked_by(), b.connections()), (Some(b.id()), 0));
}

#[tokio::test]
async fn tcp_needs_a_certificate_and_a_quic_connection() {
    let ca = Ca::new();
    let (a, mut b) = pair(&ca, config());
    b.serve_tcp().await;
    assert_echo(&a, &b, 1).await;
    let foreign = Ca::new();
    for stranger in [
        Stranger::nobody(&ca),
        Stranger::with(&ca, &foreign.files(a.id())),
        Stranger::with(&ca, &ca.files(a.id())),
    ] {
        let stranger = stranger.speaking(b"smartswitch-bulk/1");
        soon("the refusal", stranger.greet_over_tcp(b.id(), b.address())).await.unwrap_err();
    }
}
