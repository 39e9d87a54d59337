//! Announces the node's addresses by gratuitous ARP (RFC 5227, section 2.3).
//!
//! A node that only answers sends nothing unasked. Without announcements, other switches could keep its MAC address at a port that no
//! longer leads to it, and hosts could keep the former owner of an address.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::function::{Burst, Context, NetworkFunction};
use crate::io::{PacketBuf, PortId};
use crate::packet::arp::{Arp, Operation};
use crate::packet::{EtherType, MacAddr, ethernet};
use crate::time::Nanos;

/// Minimum length of an Ethernet frame, without its FCS.
const FRAME_LEN: usize = 60;
/// Time until an announcement is sent a second time. The other end of a link that has just come up may drop the first one.
pub const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// Sends the announcements. One worker of a node runs it.
pub struct Announcer {
    frames: Vec<Vec<u8>>,
    host_port: PortId,
    is_due: Arc<AtomicBool>,
    repeat_at: Option<Nanos>,
}

impl Announcer {
    /// Returns a function that announces `addresses` twice whenever `is_due` has been set. Each address comes with its VLAN, or 0 for the
    /// untagged network. The frames leave by all ports but `host_port`, which is [`PortId::NONE`] without a host interface.
    pub fn new(
        mac: MacAddr,
        addresses: impl IntoIterator<Item = (u16, Ipv4Addr)>,
        host_port: PortId,
        is_due: Arc<AtomicBool>,
    ) -> Self {
        let frames = addresses.into_iter().map(|(vlan, address)| announcement(mac, vlan, address)).collect();
        Self { frames, host_port, is_due, repeat_at: None }
    }
}

fn announcement(mac: MacAddr, vlan: u16, address: Ipv4Addr) -> Vec<u8> {
    let tag_len = if vlan == 0 { 0 } else { ethernet::TAG_LEN };
    let mut buffer = vec![0; tag_len + FRAME_LEN];
    let frame = &mut buffer[tag_len..];
    ethernet::set_destination(frame, MacAddr::BROADCAST);
    ethernet::set_source(frame, mac);
    frame[ethernet::ADDRESSES_LEN..ethernet::HEADER_LEN].copy_from_slice(&EtherType::ARP.0.to_be_bytes());
    let arp = Arp {
        operation: Operation::Request,
        sender_mac: mac,
        sender: address,
        target_mac: MacAddr::default(),
        target: address,
    };
    arp.write(&mut frame[ethernet::HEADER_LEN..]);
    if vlan != 0 {
        ethernet::insert_tag(&mut buffer, vlan);
    }
    buffer
}

impl<P: PacketBuf> NetworkFunction<P> for Announcer {
    fn process(&mut self, _: &mut Burst<P>, _: &mut dyn Context<P>) {}

    fn tick(&mut self, context: &mut dyn Context<P>) {
        let now = context.now();
        if self.is_due.swap(false, Ordering::Relaxed) {
            self.repeat_at = Some(now + ANNOUNCE_INTERVAL);
        } else if self.repeat_at.take_if(|repeat_at| now >= *repeat_at).is_none() {
            return;
        }
        for frame in &self.frames {
            let Some(mut packet) = context.allocate().and_then(|packet| packet.filled(frame)) else {
                // The next tick tries again.
                self.is_due.store(true, Ordering::Relaxed);
                return;
            };
            packet.set_ingress(self.host_port);
            context.emit(packet);
        }
    }
}
