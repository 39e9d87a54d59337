//! Frames made by hand, injected into a host's link and captured from it.

mod capture;
mod frame;
pub(crate) mod sender;

pub use capture::Capture;
pub use frame::{Datagram, Ethernet, Mac, UdpView, ethertype};
pub use sender::FrameSender;
