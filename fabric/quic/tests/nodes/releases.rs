//! Peers of earlier releases, as mocks. `make test-releases` runs the real binaries.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::Reach;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connection, Endpoint, ServerConfig};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::TLS13;

use crate::stranger::Stranger;
use crate::support::{ASK, Ca, LOOPBACK, Node, PATIENCE, id, soon, until};

const LEGACY_ALPN: &[u8] = b"smartswitch/1";
/// The channels of a node of release 0.2.0 without `[content]`.
const CHANNELS_OF_0_2: &[u8] = &[1, 3, 4, 5, 20, 24];
/// The channels of a node of release 0.3.0 without `[content]`.
const CHANNELS_OF_0_3: &[u8] = &[1, 3, 4, 5, 20, 24, 27, 30];
/// The control channel, and a frame with the welcome.
const WELCOME: &[u8] = b"\0\0\0\0\x01\x01";
/// The channel `news`, and a frame with one message.
const MESSAGE: &[u8] = b"\x01\0\0\0\x02hi";
/// The code that refuses an unknown channel.
const UNKNOWN_CHANNEL: u32 = 1;
/// The code that refuses a stream without a request.
const MALFORMED: u32 = 3;

/// Refuses each stream as all releases refuse a stream without a request.
async fn refuse_streams(connection: Connection, channels: &'static [u8]) {
    while let Ok((mut send, mut recv)) = connection.accept_bi().await {
        let mut channel = [0];
        recv.read_exact(&mut channel).await.unwrap();
        let code = if channels.contains(&channel[0]) { MALFORMED } else { UNKNOWN_CHANNEL };
        _ = send.reset(code.into());
    }
}

/// Connects to `node` as node 2, and sends a message at once.
async fn dial_as_release(ca: &Ca, node: &Node, channels: &'static [u8]) -> Connection {
    let peer = Stranger::with(ca, &ca.files(id(2))).speaking(LEGACY_ALPN);
    let connection = peer.connect(node.id(), node.address()).await.unwrap();
    connection.open_uni().await.unwrap().write_all(MESSAGE).await.unwrap();
    tokio::spawn(refuse_streams(connection.clone(), channels));
    connection
}

/// Listens as node 2, and tells `node` the address.
fn listen_as_release(ca: &Ca, node: &Node, channels: &'static [u8]) {
    let files = ca.files(id(2));
    let certificate = CertificateDer::from_pem_file(&files.certificate).unwrap();
    let key = PrivateKeyDer::from_pem_file(&files.key).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]).unwrap();
    let mut tls = builder.with_no_client_auth().with_single_cert(vec![certificate], key).unwrap();
    tls.alpn_protocols = vec![LEGACY_ALPN.to_vec()];
    let config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()));
    let endpoint = Endpoint::server(config, LOOPBACK).unwrap();
    node.endpoint.set_addresses(id(2), &[endpoint.local_addr().unwrap()]).unwrap();
    tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            let connection = incoming.await.unwrap();
            connection.open_uni().await.unwrap().write_all(WELCOME).await.unwrap();
            tokio::spawn(refuse_streams(connection, channels));
        }
    });
}

#[tokio::test]
async fn no_message_of_an_outdated_dialer_arrives_until_it_is_upgraded() {
    let ca = Ca::new();
    let mut node = ca.node(1);
    let refused = dial_as_release(&ca, &node, CHANNELS_OF_0_2).await;
    let reason = soon("the refusal", refused.closed()).await.to_string();
    assert!(reason.contains("install release 0.4.0"), "{reason}");
    assert_eq!(node.endpoint.outdated_peers(), [id(2)]);
    assert_eq!(node.connections(), 0);
    assert_eq!(node.count("messages_received"), 0);

    let _upgraded = dial_as_release(&ca, &node, CHANNELS_OF_0_3).await;
    assert_eq!(soon("the message", node.news.recv()).await.unwrap().bytes, "hi");
    assert!(node.endpoint.outdated_peers().is_empty());
}

#[tokio::test]
async fn an_outdated_peer_gets_no_call_and_its_upgrade_is_noticed_without_one() {
    let ca = Ca::new();
    let node = ca.node(1);
    listen_as_release(&ca, &node, CHANNELS_OF_0_2);
    let error = node.endpoint.call(id(2), &ASK, Bytes::new(), PATIENCE).await.unwrap_err();
    assert!(error.to_string().contains("install release 0.4.0"), "{error}");
    assert_eq!(node.endpoint.probe(id(2)).await, Reach::TooOld);
    assert_eq!(node.endpoint.outdated_peers(), [id(2)]);
    assert_eq!(node.connections(), 0);

    listen_as_release(&ca, &node, CHANNELS_OF_0_3);
    until("a connection to the upgraded peer", || node.is_connected()).await;
    assert!(node.endpoint.outdated_peers().is_empty());
}

#[tokio::test]
async fn a_peer_that_shuts_down_is_not_reported_as_outdated() {
    let ca = Ca::new();
    let node = ca.node(1);
    listen_as_release(&ca, &node, &[]);
    let error = node.endpoint.call(id(2), &ASK, Bytes::new(), PATIENCE).await.unwrap_err();
    assert!(error.to_string().contains("shutting down"), "{error}");
    assert!(node.endpoint.outdated_peers().is_empty());
}
