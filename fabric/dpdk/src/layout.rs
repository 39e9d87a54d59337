//! The packet buffers that a set of ports needs. `smartswitch check` and the start both use this calculation.

use crate::mempool::{PoolConfig, buffer_bytes, page_bytes};
use crate::port::{PortError, PortProblem};
use crate::spec::PortSpec;

/// Bytes of an Ethernet header with two VLAN tags.
pub(crate) const LONGEST_ETHERNET_HEADER: u16 = 22;
/// Bytes that the kernel leaves free in front of a frame of `net_af_xdp` (`XDP_PACKET_HEADROOM`).
const XDP_HEADROOM_BYTES: u16 = 256;
/// Minimum data room: a frame of 1,500 bytes can become its own reply, whatever the MTU.
const MIN_DATA_ROOM_BYTES: u16 = 2048;
/// Buffers that each queue of `net_af_xdp` takes for its fill ring when it opens.
const XDP_FILL_BUFFERS: u32 = 2048;
/// Minimum MTU of IPv4.
const MIN_MTU: u16 = 68;

/// The demands on a pool of packet buffers.
#[derive(Clone, Copy, Debug)]
pub struct Layout<'a> {
    /// The ports that share the pool.
    pub specs: &'a [PortSpec],
    /// The number of queues of each port.
    pub workers: u16,
    /// The longest payload of a frame, in bytes.
    pub mtu: u16,
    /// Bytes that a worker may append to a full frame.
    pub trailer_bytes: u16,
    /// The number of buffers.
    pub packets: u32,
}

impl Layout<'_> {
    /// Returns the pool for these ports.
    ///
    /// # Errors
    /// If a port of `net_af_xdp` would not open with it.
    pub fn pool(&self) -> Result<PoolConfig, PortError> {
        let rings = self.specs.iter().filter_map(PortSpec::ring_frame_bytes);
        let data_room_bytes = rings.fold(self.data_room_bytes(self.mtu), u16::max);
        let xdp_ports: Vec<&PortSpec> = self.specs.iter().filter(|spec| spec.is_xdp()).collect();
        if let Some(first) = xdp_ports.first() {
            let queues = xdp_ports.len() as u32 * u32::from(self.workers);
            self.check_xdp(queues, data_room_bytes)
                .map_err(|problem| PortError { device: first.to_string(), problem })?;
        }
        Ok(PoolConfig { packets: self.packets, data_room_bytes })
    }

    fn data_room_bytes(&self, mtu: u16) -> u16 {
        let overhead = XDP_HEADROOM_BYTES + LONGEST_ETHERNET_HEADER + self.trailer_bytes;
        mtu.saturating_add(overhead).max(MIN_DATA_ROOM_BYTES)
    }

    fn check_xdp(&self, queues: u32, data_room_bytes: u16) -> Result<(), PortProblem> {
        let fits_page = |data_room_bytes| buffer_bytes(data_room_bytes) <= page_bytes();
        let most = (MIN_MTU..=self.mtu).rfind(|mtu| fits_page(self.data_room_bytes(*mtu))).unwrap_or(MIN_MTU);
        if most < self.mtu {
            return Err(PortProblem::Mtu { wanted: self.mtu, least: MIN_MTU, most });
        }
        if !fits_page(data_room_bytes) {
            return Err(PortProblem::LargeRingFrames(data_room_bytes));
        }
        let taken = queues * XDP_FILL_BUFFERS;
        if self.packets <= taken {
            return Err(PortProblem::TooFewBuffers { packets: self.packets, taken });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const XDP: &str = "net_af_xdp0,iface=a";
    const JUMBO: &str = "net_af_packet0,iface=b,blocksz=16384,framesz=16384";

    fn pool(devices: &[&str], mtu: u16, packets: u32) -> Result<PoolConfig, PortProblem> {
        let specs: Vec<PortSpec> = devices.iter().map(|device| device.parse().unwrap()).collect();
        let layout = Layout { specs: &specs, workers: 2, mtu, trailer_bytes: 0, packets };
        layout.pool().map_err(|error| error.problem)
    }

    #[test]
    fn the_mtu_that_a_refusal_names_is_the_largest_that_is_accepted() {
        let Err(PortProblem::Mtu { most, .. }) = pool(&[XDP], u16::MAX, 8192) else { panic!("accepted") };
        assert!(pool(&[XDP], most, 8192).is_ok());
        assert!(pool(&[XDP], most + 1, 8192).is_err());
        assert!(pool(&["net_null0"], most + 1, 8192).is_ok());
    }

    #[test]
    fn buffers_hold_a_frame_of_each_packet_ring() {
        assert_eq!(pool(&[JUMBO], 1500, 8192).unwrap().data_room_bytes, 16384);
        assert_eq!(pool(&[JUMBO, XDP], 1500, 8192).is_ok(), page_bytes() > 16384);
    }

    #[test]
    fn the_fill_rings_must_leave_buffers_over() {
        let refusal = PortProblem::TooFewBuffers { packets: 4096, taken: 4096 };
        assert_eq!(pool(&[XDP], 1500, 4096).unwrap_err(), refusal);
    }
}
