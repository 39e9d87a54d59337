//! Messages, calls and streams between nodes that are well.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use fabric_quic::{Builder, CallFailure, Messages, Refusal, SendError, Services, StreamError, Thread};

use crate::support::{
    ASK, Ca, FLOW, LOOPBACK, NEWS, NOBODY, ONE, PATIENCE, SILENCE, config, id, pair, soon, until,
};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread")]
async fn messages_arrive_in_order_from_who_sent_them() {
    let (a, mut b) = pair();
    // Of all sizes: within a packet, over several, none at all.
    let bytes =
        |number: u32| number.to_be_bytes().repeat(if number % 100 == 7 { 5000 } else { number as usize % 3 });
    for number in 0..2000 {
        a.endpoint.send(b.id(), &NEWS, bytes(number).into()).unwrap();
    }
    for number in 0..2000 {
        let message = soon("a message", b.news.recv()).await.unwrap();
        assert_eq!((message.from, &message.bytes[..]), (a.id(), &bytes(number)[..]), "message {number}");
    }
    assert_eq!((a.count("messages_sent"), b.count("messages_received")), (2000, 2000));
    assert_eq!(a.count("messages_sent_bytes"), b.count("messages_received_bytes"));
}

#[test]
fn an_endpoint_has_a_thread_and_gives_messages_to_a_function() {
    let ca = Ca::new();
    let (taken, messages) = std::sync::mpsc::channel();
    let thread = Thread::spawn().unwrap();
    let (a, b) = {
        let _on = thread.enter();
        let mut services = Services::default();
        services.messages_to(&NEWS, move |message| taken.send(message).unwrap());
        (ca.node(1), Builder::new(ca.identity(id(2)), config(), services).bind(LOOPBACK).unwrap())
    };
    a.endpoint.set_addresses(b.node(), &[b.local_address()]).unwrap();
    for number in 0..1000u32 {
        a.endpoint.send(b.node(), &NEWS, number.to_be_bytes().to_vec().into()).unwrap();
    }
    for number in 0..1000u32 {
        let message = messages.recv_timeout(PATIENCE).unwrap();
        assert_eq!((message.from, &message.bytes[..]), (a.id(), &number.to_be_bytes()[..]));
    }
    // What ran there ends with the thread.
    drop((b, thread));
    let ended = messages.recv_timeout(PATIENCE);
    assert_matches!(ended, Err(std::sync::mpsc::RecvTimeoutError::Disconnected), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_directions_and_all_channels_share_one_connection() {
    let (mut a, b) = pair();
    a.echo();
    a.call(&b, "there").await.unwrap();
    // b was never told where a is.
    let reply = b.call(&a, "and back").await.unwrap();
    assert_eq!(reply, "and back");
    b.endpoint.send(a.id(), &NEWS, Bytes::from_static(b"news")).unwrap();
    assert_eq!(soon("a message", a.news.recv()).await.unwrap().bytes, "news");
    assert_eq!((a.connections(), b.connections()), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_all_sizes_are_answered() {
    let (a, b) = pair();
    for len in [0, 1, 1000, 100_000, 20 << 20] {
        let request = Bytes::from((0..len).map(|byte| byte as u8).collect::<Vec<_>>());
        let reply = a.call(&b, request.clone()).await.unwrap();
        assert!(reply == request, "{len} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_calls_go_beside_one_another() {
    let (a, b) = pair();
    let calls = (0..500u32).map(|number| {
        let (endpoint, node) = (a.endpoint.clone(), b.id());
        tokio::spawn(async move {
            let request = Bytes::copy_from_slice(&number.to_be_bytes());
            assert_eq!(endpoint.call(node, &ASK, request.clone(), PATIENCE).await, Ok(request));
        })
    });
    for call in calls.collect::<Vec<_>>() {
        soon("a reply", call).await.unwrap();
    }
    assert_eq!(a.connections(), 1, "one dial serves all who wait");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_fail_say_why() {
    let ca = Ca::new();
    let (a, mut b) = (ca.node(1), ca.node(2));
    let call_within = |channel, len: usize, time| {
        let endpoint = a.endpoint.clone();
        async move { endpoint.call(id(2), channel, Bytes::from(vec![0; len]), time).await.unwrap_err() }
    };
    let unknown = call_within(&ASK, 0, PATIENCE).await;
    assert!(unknown.to_string().contains("node 0000000000000002 is unknown"), "{unknown}");

    a.knows(&b);
    let nobody = call_within(&NOBODY, 0, PATIENCE).await;
    assert_eq!(nobody.reason, CallFailure::Stream(StreamError::Refused(Refusal::Channel)));
    let too_long = call_within(&ONE, (1 << 20) + 1, PATIENCE).await;
    assert_matches!(too_long.reason, CallFailure::Stream(StreamError::TooLong { .. }), "{too_long}");

    // Nobody takes it out of the inbox.
    let late = call_within(&ONE, 0, SECOND).await;
    assert_eq!(late.reason, CallFailure::Deadline(SECOND));
    let taken = b.one.recv().await.unwrap();
    soon("the caller's change of mind", taken.cancelled()).await;
    // While it is held, there is no place for another.
    let busy = call_within(&ONE, 0, PATIENCE).await;
    assert_eq!(busy.reason, CallFailure::Stream(StreamError::Refused(Refusal::Busy)));
    drop(taken);
    assert_eq!(b.count("calls_refused_busy"), 1);

    // The channel allows one call at a time, and may release its permit only after that call has ended. So retry while it is busy.
    let call_once_admitted = || {
        let endpoint = a.endpoint.clone();
        async move {
            loop {
                let error = endpoint.call(id(2), &ONE, Bytes::new(), PATIENCE).await.unwrap_err();
                if error.reason != CallFailure::Stream(StreamError::Refused(Refusal::Busy)) {
                    return error;
                }
            }
        }
    };
    // Dropped without a reply.
    let dropped = tokio::spawn(call_once_admitted());
    drop(soon("the call", b.one.recv()).await);
    let dropped = dropped.await.unwrap();
    assert_eq!(dropped.reason, CallFailure::Stream(StreamError::Refused(Refusal::Cancelled)));

    let too_long = tokio::spawn(call_once_admitted());
    let taken = soon("the call", b.one.recv()).await.unwrap();
    taken.reply(Bytes::from(vec![0; (1 << 20) + 1])).unwrap_err();
    too_long.await.unwrap();
    assert_eq!(a.count("calls_failed"), a.count("calls_made"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_carries_chunks_both_ways_to_its_end() {
    let (a, mut b) = pair();
    let (mut sender, mut receiver) =
        a.endpoint.open(b.id(), &FLOW, Bytes::from_static(b"from 7 on")).await.unwrap();
    let mut served = soon("the stream", b.flow.recv()).await.unwrap();
    assert_eq!((served.from, &served.opening[..]), (a.id(), &b"from 7 on"[..]));
    let pushed = tokio::spawn(async move {
        for number in 0..200u8 {
            sender.send(Bytes::from(vec![number; 100_000])).await.unwrap();
        }
        sender.finish().unwrap();
    });
    for number in 0..200u8 {
        let chunk = soon("a chunk", served.receiver.next()).await.unwrap().unwrap();
        assert!(chunk.len() == 100_000 && chunk.iter().all(|byte| *byte == number), "chunk {number}");
    }
    assert_eq!(served.receiver.next().await, Ok(None));
    pushed.await.unwrap();
    served.sender.send(Bytes::from_static(b"installed")).await.unwrap();
    served.sender.finish().unwrap();
    assert_eq!(receiver.next().await.unwrap().unwrap(), "installed");
    assert_eq!(receiver.next().await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_given_up_is_not_taken_for_whole() {
    let (a, mut b) = pair();
    let (mut sender, _receiver) = a.endpoint.open(b.id(), &FLOW, Bytes::new()).await.unwrap();
    let mut served = soon("the stream", b.flow.recv()).await.unwrap();
    sender.send(Bytes::from_static(b"the first half")).await.unwrap();
    assert_eq!(soon("a chunk", served.receiver.next()).await.unwrap().unwrap(), "the first half");
    drop(sender);
    let end = soon("the end", served.receiver.next()).await;
    assert_eq!(end, Err(StreamError::Refused(Refusal::Cancelled)));

    // The other way round: the sender hears that nobody reads on.
    let (sender, receiver) = a.endpoint.open(b.id(), &FLOW, Bytes::new()).await.unwrap();
    let mut served = soon("the stream", b.flow.recv()).await.unwrap();
    drop((sender, receiver));
    soon("the end", served.sender.closed()).await;
    assert_eq!(served.sender.send(Bytes::new()).await, Err(StreamError::Refused(Refusal::Cancelled)));
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_nobody_takes_are_refused_and_counted() {
    let ca = Ca::new();
    let (a, b) = (ca.node(1), ca.node(2));
    let send = || a.endpoint.send(id(2), &SILENCE, Bytes::from_static(b"?"));
    assert_matches!(send(), Err(SendError::Unreachable(_)));
    assert_eq!(a.count("messages_dropped_unknown_peer"), 1);
    a.knows(&b);
    until("a refusal", || matches!(send(), Err(SendError::Refused { .. }))).await;
    assert!(a.count("messages_dropped_lost") > 0);
    assert!(b.count("refused_channel") > 0);
    assert_eq!(a.connections(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_endpoint_says_so_to_all() {
    let (mut a, mut b) = pair();
    a.call(&b, "").await.unwrap();
    let (_sender, mut receiver) = a.endpoint.open(b.id(), &FLOW, Bytes::new()).await.unwrap();
    let _served = soon("the stream", b.flow.recv()).await.unwrap();
    soon("closing", b.endpoint.close()).await;
    let lost = soon("the loss", receiver.next()).await.unwrap_err();
    assert!(lost.to_string().contains("the node shuts down"), "{lost}");
    until("the loss", || !a.is_connected()).await;
    a.endpoint.close().await;
    assert_matches!(a.endpoint.send(b.id(), &NEWS, Bytes::new()), Err(SendError::Unreachable(_)));
    assert_eq!(soon("the inbox's end", a.news.recv()).await, None);
    assert!(soon("the inbox's end", b.one.recv()).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn many_channels_share_a_connection() {
    let ca = Ca::new();
    let channels: Vec<Messages> = (1..=250).map(|number| Messages::new(number, "one of many")).collect();
    let mut services = Services::default();
    let inboxes: Vec<_> = channels.iter().map(|channel| services.messages(channel)).collect();
    let a = ca.node(1);
    let b = Builder::new(ca.identity(id(2)), config(), services).bind(LOOPBACK).unwrap();
    a.endpoint.set_addresses(id(2), &[b.local_address()]).unwrap();
    for number in 0..100u8 {
        for channel in &channels {
            a.endpoint.send(id(2), channel, vec![number; 100].into()).unwrap();
        }
    }
    for mut inbox in inboxes {
        for number in 0..100u8 {
            assert_eq!(soon("a message", inbox.recv()).await.unwrap().bytes[..], [number; 100]);
        }
    }
    assert_eq!(a.connections(), 1);
}

#[tokio::test]
async fn a_receiver_outlives_a_failed_attempt_to_bind() {
    let ca = Ca::new();
    let sender = ca.node(1);
    let mut services = Services::default();
    let mut news = services.messages(&NEWS);
    let bind = |address| Builder::new(ca.identity(id(2)), config(), services.clone()).bind(address);
    assert!(bind(sender.address()).is_err());

    let endpoint = bind(LOOPBACK).unwrap();
    sender.endpoint.set_addresses(id(2), &[endpoint.local_address()]).unwrap();
    sender.endpoint.send(id(2), &NEWS, "hi".into()).unwrap();
    assert_eq!(soon("the message", news.recv()).await.unwrap().bytes, "hi");
}
