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

pub(crate) struct Wire {
    stream: TcpStream,
    client_id: &'static str,
}

impl Wire {
    pub(crate) fn to(server: &str) -> Self {
        Self::from_host("127.0.0.1", server)
    }

    pub(crate) fn from_host(host: &str, server: &str) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::new(host.parse().unwrap(), 0).into()).unwrap();
        socket.connect(&server.parse::<SocketAddr>().unwrap().into()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self { stream: socket.into(), client_id: "" }
    }

    pub(crate) fn with_client_id(self, client_id: &'static str) -> Self {
        Self { client_id, ..self }
    }

    /// Sends a message behind its length, and returns the next one.
    pub(crate) fn exchange(&mut self, message: &[u8]) -> Bytes {
        self.stream.write_all(&[&(message.len() as u32).to_be_bytes(), message].concat()).unwrap();
        let mut len = [0; 4];
        self.stream.read_exact(&mut len).unwrap();
        let mut answer = vec![0; u32::from_be_bytes(len) as usize];
        self.stream.read_exact(&mut answer).unwrap();
        answer.into()
    }

    pub(crate) fn ask<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.ask_as(version, version, request)
    }

    /// Asks in a version that the crate does not know, and that has the layout of an earlier one.
    pub(crate) fn ask_as<R: Request>(&mut self, version: i16, layout: i16, request: &R) -> R::Response {
        let mut answer = self.exchange(&self.encode(version, layout, request));
        ResponseHeader::decode(&mut answer, R::Response::header_version(version)).unwrap();
        R::Response::decode(&mut answer, layout).unwrap()
    }

    /// Sends a request, and closes the connection without waiting for the response.
    pub(crate) fn abandon<R: Request>(mut self, version: i16, request: &R) {
        let message = self.encode(version, version, request);
        self.stream.write_all(&[&(message.len() as u32).to_be_bytes()[..], &message].concat()).unwrap();
    }

    /// Sends a request, and reads only the length of the response. Returns 0 if the server closes the connection.
    pub(crate) fn begin<R: Request>(&mut self, version: i16, layout: i16, request: &R) -> u32 {
        let message = self.encode(version, layout, request);
        let mut len = [0; 4];
        self.stream.write_all(&[&(message.len() as u32).to_be_bytes()[..], &message].concat()).unwrap();
        self.stream.read_exact(&mut len).map_or(0, |()| u32::from_be_bytes(len))
    }

    /// Reads the response that [`Wire::begin`] has left.
    pub(crate) fn rest(&mut self, len: u32) {
        self.stream.read_exact(&mut vec![0; len as usize]).unwrap();
    }

    /// Returns the answer for each partition of a read.
    pub(crate) fn fetch(&mut self, request: &FetchRequest) -> Vec<PartitionData> {
        self.ask(12, request).responses.remove(0).partitions
    }

    fn encode<R: Request>(&self, version: i16, layout: i16, request: &R) -> Vec<u8> {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_client_id(Some(self.client_id.into()));
        let mut message = Vec::new();
        header.encode(&mut message, R::header_version(version)).unwrap();
        request.encode(&mut message, layout).unwrap();
        message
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
