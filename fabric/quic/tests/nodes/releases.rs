//! Peers of earlier releases, as mocks. `make test-releases` runs the real binaries.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::Reach;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Endpoint, ServerConfig};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::TLS13;

use crate::stranger::Stranger;
use crate::support::{ASK, Ca, LOOPBACK, Node, PATIENCE, id, soon, until};

/// The protocol names of the releases up to 0.4.0.
const OUTDATED: &[&[u8]] = &[b"smartswitch/1"];
/// The protocol names of releases 0.5.0 and 0.6.0, in their order.
const SUPPORTED: &[&[u8]] = &[b"smartswitch/2", b"smartswitch/1"];
/// The control channel, and a frame with the welcome.
const WELCOME: &[u8] = b"\0\0\0\0\x01\x01";
/// The channel `news`, and a frame with one message.
const MESSAGE: &[u8] = b"\x01\0\0\0\x02hi";

/// Listens as node 2, and tells `node` the address.
fn listen_as_release(ca: &Ca, node: &Node, protocols: &[&[u8]]) {
    let files = ca.files(id(2));
    let certificate = CertificateDer::from_pem_file(&files.certificate).unwrap();
    let key = PrivateKeyDer::from_pem_file(&files.key).unwrap();
    #[expect(deprecated, reason = "nodes use ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]).unwrap();
    let mut tls = builder.with_no_client_auth().with_single_cert(vec![certificate], key).unwrap();
    tls.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    let config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()));
    let endpoint = Endpoint::server(config, LOOPBACK).unwrap();
    node.endpoint.set_addresses(id(2), &[endpoint.local_addr().unwrap()]).unwrap();
    tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            let connection = incoming.await.unwrap();
            connection.open_uni().await.unwrap().write_all(WELCOME).await.unwrap();
            tokio::spawn(async move { connection.closed().await });
        }
    });
}

#[tokio::test]
async fn no_message_of_an_outdated_dialer_arrives_until_it_is_upgraded() {
    let ca = Ca::new();
    let mut node = ca.node(1);
    let outdated = Stranger::with(&ca, &ca.files(id(2))).offering(OUTDATED);
    // The refusal may arrive at any of these steps.
    let refusal = match outdated.connect(node.id(), node.address()).await {
        Ok(connection) => {
            if let Ok(mut stream) = connection.open_uni().await {
                _ = stream.write_all(MESSAGE).await;
            }
            soon("the refusal", connection.closed()).await
        }
        Err(error) => error,
    };
    assert!(refusal.to_string().contains("install release 0.6.0"), "{refusal}");
    assert_eq!(node.endpoint.outdated_peers(), [id(2)]);
    assert_eq!(node.connections(), 0);
    assert_eq!(node.count("messages_received"), 0);

    let upgraded = Stranger::with(&ca, &ca.files(id(2))).offering(SUPPORTED);
    let connection = upgraded.connect(node.id(), node.address()).await.unwrap();
    connection.open_uni().await.unwrap().write_all(MESSAGE).await.unwrap();
    assert_eq!(soon("the message", node.news.recv()).await.unwrap().bytes, "hi");
    assert!(node.endpoint.outdated_peers().is_empty());
}

#[tokio::test]
async fn an_outdated_peer_gets_no_call_and_its_upgrade_is_noticed_without_one() {
    let ca = Ca::new();
    let node = ca.node(1);
    listen_as_release(&ca, &node, OUTDATED);
    let error = node.endpoint.call(id(2), &ASK, Bytes::new(), PATIENCE).await.unwrap_err();
    assert!(error.to_string().contains("install release 0.6.0"), "{error}");
    assert_eq!(node.endpoint.probe(id(2)).await, Reach::TooOld);
    assert_eq!(node.endpoint.outdated_peers(), [id(2)]);
    assert_eq!(node.connections(), 0);

    listen_as_release(&ca, &node, SUPPORTED);
    until("a connection to the upgraded peer", || node.is_connected()).await;
    assert!(node.endpoint.outdated_peers().is_empty());
}
