//! Connections that go on after a `CONNECT`.

use super::*;

const CONNECT: &[u8] = b"CONNECT test:80 HTTP/1.1\r\nhost: test:80\r\n\r\n";

/// Sends `CONNECT`, and reads its response.
async fn send_connect(client: &mut TcpStream) {
    client.write_all(CONNECT).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(timeout(DEADLINE, client.read_u8()).await.unwrap().unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 200"), "{}", head.escape_ascii());
}

#[tokio::test]
async fn requests_that_arrive_together_with_a_connect_are_answered() {
    let running = start(LIMITS);
    let mut client = running.connect("127.0.0.1").await;
    let last = b"GET / HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n";
    client.write_all(&[REQUEST, REQUEST, CONNECT, REQUEST, last].concat()).await.unwrap();
    let responses = rest(&mut client).await;
    assert_eq!(responses.matches("HTTP/1.1 200").count(), 5, "{responses}");
    assert_eq!(responses.matches("\r\n\r\nok").count(), 4, "{responses}");
}

#[tokio::test]
async fn a_connection_still_counts_after_its_connect() {
    let running = start(Limits { connections_per_client: 1, ..LIMITS });
    let mut client = running.connect("127.0.0.1").await;
    send_connect(&mut client).await;
    assert!(running.is_served(&mut client).await);
    assert_eq!(rest(&mut running.connect("127.0.0.1").await).await, "");
    drop(client);
    running.wait_for_open(0).await;
}

#[tokio::test]
async fn a_connection_without_a_request_after_its_connect_is_closed() {
    let running = start(Limits { headers: Duration::from_millis(50), ..LIMITS });
    // A busy machine may be too slow for the deadline.
    let answered_and_closed = async {
        loop {
            let mut idle = running.connect("127.0.0.1").await;
            _ = idle.write_all(CONNECT).await;
            if rest(&mut idle).await.starts_with("HTTP/1.1 200") {
                return;
            }
        }
    };
    timeout(DEADLINE, answered_and_closed).await.unwrap();
}

#[tokio::test]
async fn a_draining_server_answers_the_first_request_after_a_connect() {
    let running = start(LIMITS);
    let mut idle = running.connect("127.0.0.1").await;
    send_connect(&mut idle).await;
    assert!(running.is_served(&mut idle).await);
    let mut client = running.connect("127.0.0.1").await;
    send_connect(&mut client).await;
    running.drain.send_replace(true);
    rest(&mut idle).await;
    client.write_all(REQUEST).await.unwrap();
    assert!(rest(&mut client).await.ends_with("ok"));
    drop((idle, client));
    timeout(DEADLINE, running.serving).await.unwrap().unwrap();
}
