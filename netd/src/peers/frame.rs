//! The frames of peer probes: an ICMP echo request to a task, and its reply.
//!
//! Pure.

use std::net::Ipv4Addr;

use crate::kernel::packet::checksum;
use crate::names::{Mac, PROBE_TAG};

/// The Ethernet, IPv4 and ICMP headers, and the tag.
pub const LEN: usize = 46;
/// Offsets in a frame.
const IP: usize = 14;
const ICMP: usize = 34;
const ECHO_REQUEST: u8 = 8;
const ECHO_REPLY: u8 = 0;

/// The addresses of one probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    /// The address of this node's gateway or task that the probe is sent in the name of.
    pub source: Ipv4Addr,
    pub target: Ipv4Addr,
    pub sequence: u16,
}

impl Echo {
    /// Returns the request of the node with this number, which is the ICMP identifier.
    pub fn request(self, source_mac: Mac, node: u16) -> [u8; LEN] {
        self.frame(ECHO_REQUEST, source_mac, Mac::of_address(self.target), node)
    }

    /// Like [`Self::request`], padded to a packet of `mtu` bytes. Zeros do not change the ICMP checksum.
    pub fn full_request(self, source_mac: Mac, node: u16, mtu: u16) -> Vec<u8> {
        let mut frame = self.request(source_mac, node);
        frame[16..18].copy_from_slice(&mtu.to_be_bytes());
        frame[24..26].fill(0);
        let sum = checksum(&frame[IP..ICMP]);
        frame[24..26].copy_from_slice(&sum);
        let mut frame = frame.to_vec();
        frame.resize(IP + usize::from(mtu), 0);
        frame
    }

    /// Returns the reply to a request of the node with this number.
    pub fn reply(self, source_mac: Mac, target_mac: Mac, node: u16) -> [u8; LEN] {
        let reversed = Self {
            source: self.target,
            target: self.source,
            ..self
        };
        reversed.frame(ECHO_REPLY, target_mac, source_mac, node)
    }

    fn frame(self, kind: u8, from: Mac, to: Mac, node: u16) -> [u8; LEN] {
        // 32 bytes, not to be fragmented, TTL 64, ICMP.
        const HEADER: [u8; 12] = [0x45, 0, 0, 32, 0, 0, 0x40, 0, 64, 1, 0, 0];
        let mut frame = [0; LEN];
        frame[..6].copy_from_slice(&to.0);
        frame[6..12].copy_from_slice(&from.0);
        frame[12..IP].copy_from_slice(&[0x08, 0x00]);
        frame[IP..26].copy_from_slice(&HEADER);
        frame[26..30].copy_from_slice(&self.source.octets());
        frame[30..ICMP].copy_from_slice(&self.target.octets());
        frame[ICMP] = kind;
        frame[38..40].copy_from_slice(&node.to_be_bytes());
        frame[40..42].copy_from_slice(&self.sequence.to_be_bytes());
        frame[42..].copy_from_slice(&PROBE_TAG);
        let (ip, icmp) = (checksum(&frame[IP..ICMP]), checksum(&frame[ICMP..]));
        frame[24..26].copy_from_slice(&ip);
        frame[36..38].copy_from_slice(&icmp);
        frame
    }

    /// Returns the probe that a frame replies to.
    pub fn of_reply(frame: &[u8; LEN]) -> Option<Self> {
        (frame[ICMP] == ECHO_REPLY && frame[42..] == PROBE_TAG).then(|| Self {
            target: Ipv4Addr::new(frame[26], frame[27], frame[28], frame[29]),
            source: Ipv4Addr::new(frame[30], frame[31], frame[32], frame[33]),
            sequence: u16::from_be_bytes([frame[40], frame[41]]),
        })
    }
}

/// Whether these are the first bytes of a longer frame.
pub fn is_padded(frame: &[u8; LEN]) -> bool {
    usize::from(u16::from_be_bytes([frame[16], frame[17]])) > LEN - IP
}
