//! WebHDFS in front of several NameNodes.

use std::time::Duration;

use hdfs_part::config::NameNode;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::{Bridge, status};

/// Starts the HTTP server of a NameNode. It answers `/isActive` with a status, and each other request with its name.
async fn namenode(name: &'static str, is_active: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.is_ok_and(|len| len > 2) {}
            let status = if head.starts_with("GET /isActive ") { is_active } else { 200 };
            let reply = format!(
                "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{name}",
                name.len()
            );
            _ = stream.write_all(reply.as_bytes()).await;
        }
    });
    address
}

/// Sends a request to the bridge, and returns its connection.
async fn request(bridge: &Bridge, target: &str) -> TcpStream {
    let mut client = TcpStream::connect(status(&bridge.part)["web"].as_str().unwrap()).await.unwrap();
    let request = format!("GET /webhdfs/v1{target} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client
}

#[tokio::test]
async fn a_read_counts_if_its_namenode_fails_or_hangs() {
    let namenode = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bridge = Bridge::start_with(|config| {
        config.namenodes[0].web = namenode.local_addr().unwrap().to_string();
        config.web = Some(config.data);
    })
    .await;
    let redirect = "307 -\r\nLocation: http://datanode/webhdfs/v1/file?op=OPEN&delegation=token";
    for (target, answer) in [
        ("/file?op=OPEN", Some("404 -")),
        ("/file?op=open", Some("500 -")),
        ("/file?op=OPEN", None),
        ("/file?op=OPEN", Some(redirect)),
        ("/?op=LISTSTATUS", Some("500 -")),
    ] {
        let mut client = request(&bridge, target).await;
        let mut asked = BufReader::new(namenode.accept().await.unwrap().0);
        while asked.read_line(&mut String::new()).await.unwrap() > 2 {}
        if let Some(answer) = answer {
            let reply = format!("HTTP/1.1 {answer}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
            asked.write_all(reply.as_bytes()).await.unwrap();
        }
        drop(asked);
        client.read_to_end(&mut Vec::new()).await.unwrap();
    }
    assert_eq!(bridge.endings(), "complete=0 client_error=1 server_error=2 cut=0 gave_up=0 left=0");

    let client = request(&bridge, "/file?op=OPEN").await;
    let _unanswered = namenode.accept().await.unwrap();
    drop(client);
    let is_counted = async {
        while !bridge.endings().contains("gave_up=1") {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(30), is_counted).await.unwrap();
}

#[tokio::test]
async fn an_observer_gets_a_read_only_if_no_active_namenode_answers() {
    // This port is taken, and nobody listens there.
    let dead = tokio::net::TcpSocket::new_v4().unwrap();
    dead.bind(([127, 0, 0, 1], 0).into()).unwrap();
    for (other, expected) in
        [(namenode("active", 200).await, "active"), (dead.local_addr().unwrap().to_string(), "observer")]
    {
        let servers = [namenode("observer", 405).await, other];
        let bridge = Bridge::start_with(|config| {
            let NameNode { address, listen, .. } = config.namenodes.remove(0);
            config.namenodes = servers.map(|web| NameNode { address: address.clone(), listen, web }).into();
            config.web = Some(config.data);
        })
        .await;
        let mut client = request(&bridge, "/?op=LISTSTATUS").await;
        let mut reply = String::new();
        client.read_to_string(&mut reply).await.unwrap();
        assert!(reply.ends_with(expected), "{reply}");
    }
}
