//! Requests of memcached's binary protocol. Bodies have less than 256 bytes.

use std::io::{Read, Write};
use std::net::TcpStream;

pub fn packet(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut request = vec![0; 24];
    (request[0], request[1], request[3], request[4]) = (0x80, opcode, key.len() as u8, extras.len() as u8);
    request[11] = (extras.len() + key.len() + value.len()) as u8;
    [&request, extras, key, value].concat()
}

pub fn binary(opcode: u8, key: &[u8], value: &[u8]) -> Vec<u8> {
    packet(opcode, b"", key, value)
}

/// Returns the status and the body of the reply.
pub fn ask_binary(mut stream: &TcpStream, request: &[u8]) -> (u16, Vec<u8>) {
    stream.write_all(request).unwrap();
    let mut header = [0; 24];
    stream.read_exact(&mut header).unwrap();
    let mut body = vec![0; usize::from(header[11])];
    stream.read_exact(&mut body).unwrap();
    (u16::from_be_bytes([header[6], header[7]]), body)
}
