//! A client that sends single requests, for the fields that libraries hide.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, RequestHeader, ResponseHeader, TopicName};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, HeaderVersion as _, Request};
use kafka_protocol::records::RecordBatchDecoder;
use socket2::{Domain, Socket, Type};

use crate::PATIENCE;

pub(crate) struct Wire(TcpStream);

impl Wire {
    pub(crate) fn to(server: &str) -> Self {
        Self::from_host("127.0.0.1", server)
    }

    pub(crate) fn from_host(host: &str, server: &str) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::new(host.parse().unwrap(), 0).into()).unwrap();
        socket.connect(&server.parse::<SocketAddr>().unwrap().into()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(socket.into())
    }

    /// Sends a message behind its length, and returns the next one.
    pub(crate) fn exchange(&mut self, message: &[u8]) -> Bytes {
        self.0.write_all(&[&(message.len() as u32).to_be_bytes(), message].concat()).unwrap();
        let mut len = [0; 4];
        self.0.read_exact(&mut len).unwrap();
        let mut answer = vec![0; u32::from_be_bytes(len) as usize];
        self.0.read_exact(&mut answer).unwrap();
        answer.into()
    }

    pub(crate) fn ask<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        let header = RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
        let mut message = Vec::new();
        header.encode(&mut message, R::header_version(version)).unwrap();
        request.encode(&mut message, version).unwrap();
        let mut answer = self.exchange(&message);
        ResponseHeader::decode(&mut answer, R::Response::header_version(version)).unwrap();
        R::Response::decode(&mut answer, version).unwrap()
    }

    /// Returns the answer for each partition of a read.
    pub(crate) fn fetch(&mut self, request: &FetchRequest) -> Vec<PartitionData> {
        self.ask(12, request).responses.remove(0).partitions
    }
}

pub(crate) fn name(topic: &'static str) -> TopicName {
    TopicName(topic.into())
}

/// A read of the first partitions of a topic, each at its offset.
pub(crate) fn read_at(topic: &'static str, offsets: &[i64]) -> FetchRequest {
    let partition = |(index, offset): (i32, &i64)| {
        FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(*offset)
            .with_partition_max_bytes(1 << 20)
    };
    let topic = FetchTopic::default()
        .with_topic(name(topic))
        .with_partitions((0..).zip(offsets).map(partition).collect());
    FetchRequest::default().with_min_bytes(1).with_max_wait_ms(200).with_topics(vec![topic])
}

/// Returns the offsets of the records in an answer.
pub(crate) fn offsets(data: &PartitionData) -> Vec<i64> {
    let batches = RecordBatchDecoder::decode_all(&mut data.records.clone().unwrap_or_default()).unwrap();
    batches.iter().flat_map(|batch| &batch.records).map(|record| record.offset).collect()
}
