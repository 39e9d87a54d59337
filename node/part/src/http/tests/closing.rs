//! The end of connections whose last bytes are still in the server's socket.
//!
//! The clients have a tiny receive buffer. With the default one, loopback would deliver the whole response at once.

use std::fs;

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::*;
use crate::tls::{Tls, install_provider};

const LARGE_REQUEST: &[u8] = b"GET /large HTTP/1.1\r\nhost: test\r\n\r\n";
const LAST_REQUEST: &[u8] = b"GET /large HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n";
const WINDOW_UPDATE: &[u8] = &[0, 0, 4, 8, 0, 0, 0, 0, 0, 0, 0, 16, 0];

async fn connect(running: &Running) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.connect(running.address).await.unwrap()
}

/// Waits until the server has ended its side of the connection, and its FIN is queued behind the unsent bytes.
async fn wait_for_shutdown(running: &Running, client: &TcpStream) {
    let client_port = client.local_addr().unwrap().port();
    // State 04 is FIN-WAIT-1.
    let entry = format!(":{:04X} 0100007F:{client_port:04X} 04 ", running.address.port());
    let reached = async {
        while !fs::read_to_string("/proc/net/tcp").unwrap().contains(&entry) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, reached).await.unwrap();
}

/// Sends `input`, which would reset a closed socket, and checks that the whole body of `/large` still arrives.
async fn assert_body_arrives_after(client: &mut (impl AsyncRead + AsyncWrite + Unpin), input: &[u8]) {
    client.write_all(input).await.unwrap();
    client.flush().await.unwrap();
    let mut received = Vec::new();
    timeout(DEADLINE, client.read_to_end(&mut received)).await.unwrap().unwrap();
    // The headers may have such bytes, too.
    let count = received.iter().filter(|byte| **byte == b'x').count();
    assert!(count >= LARGE_BYTES, "only {count} bytes arrive");
}

/// Returns both sides of TLS for `localhost`.
fn tls_pair() -> (Arc<Acceptor>, TlsConnector) {
    install_provider();
    let identity = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let folder = std::env::temp_dir().join(format!("http-closing-{}", fastrand::u64(..)));
    let files = Tls { certificate: folder.join("certificate"), key: folder.join("key"), client_ca: None };
    fs::create_dir(&folder).unwrap();
    fs::write(&files.certificate, identity.cert.pem()).unwrap();
    fs::write(&files.key, identity.signing_key.serialize_pem()).unwrap();
    let acceptor = Acceptor::open(&files, "[test.tls]").unwrap();
    fs::remove_dir_all(&folder).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(crate::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    (Arc::new(acceptor), TlsConnector::from(Arc::new(config)))
}

#[tokio::test]
async fn a_draining_server_delivers_the_unsent_bytes() {
    let over_http2 = [HTTP2_START, &headers_frame(1, "/large")[..]].concat();
    for (request, input) in [(LARGE_REQUEST, REQUEST), (&over_http2[..], WINDOW_UPDATE)] {
        let running = start(LIMITS);
        let mut client = connect(&running).await;
        client.write_all(request).await.unwrap();
        timeout(DEADLINE, running.asked.notified()).await.unwrap();
        running.drain.send_replace(true);
        wait_for_shutdown(&running, &client).await;
        assert!(!running.serving.is_finished());
        assert_body_arrives_after(&mut client, input).await;
        timeout(DEADLINE, running.serving).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn unsent_bytes_survive_connection_close_a_bad_request_and_the_idle_timeout() {
    let then_malformed = [LARGE_REQUEST, &b"\0\r\n\r\n"[..]].concat();
    for request in [LAST_REQUEST, &then_malformed[..], LARGE_REQUEST] {
        let running = start(Limits { headers: Duration::from_secs(2), ..LIMITS });
        let mut client = connect(&running).await;
        client.write_all(request).await.unwrap();
        wait_for_shutdown(&running, &client).await;
        assert_body_arrives_after(&mut client, REQUEST).await;
        running.wait_for_open(0).await;
    }
}

#[tokio::test]
async fn unsent_bytes_survive_the_end_of_tls() {
    let (acceptor, connector) = tls_pair();
    let running = start_with(LIMITS, Some(acceptor));
    let name = ServerName::try_from("localhost").unwrap();
    let mut client = connector.connect(name, connect(&running).await).await.unwrap();
    client.write_all(LAST_REQUEST).await.unwrap();
    client.flush().await.unwrap();
    wait_for_shutdown(&running, client.get_ref().0).await;
    assert_body_arrives_after(&mut client, REQUEST).await;
}

#[tokio::test]
async fn a_cut_response_does_not_look_complete() {
    let running = start(LIMITS);
    for version in ["1.0", "1.1"] {
        let mut client = connect(&running).await;
        let request = format!("GET /cut HTTP/{version}\r\nhost: test\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        timeout(DEADLINE, client.read_u8()).await.unwrap().unwrap();
        running.go_on.notify_one();
        let mut received = Vec::new();
        let end = timeout(DEADLINE, client.read_to_end(&mut received)).await.unwrap();
        if version == "1.0" {
            assert_eq!(end.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        } else {
            assert!(received.ends_with(b"start\r\n"), "the last chunk must be missing");
        }
    }
}
