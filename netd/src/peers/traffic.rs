//! Tells from the counters of a network's tunnels whether they send anything but probes. That costs the data path nothing.

use std::fs::File;
use std::os::unix::fs::FileExt;

use super::frame;
use crate::names::TUNNEL_PREFIX;

const ETHERNET_HEADER: usize = 14;
/// The counters of what an interface has received come first.
const RECEIVED_COLUMNS: usize = 8;
/// More packets of full size between two looks are traffic.
const MAX_PADDED: usize = 4;

#[derive(Clone, Copy, Default)]
struct Sent {
    bytes: usize,
    packets: usize,
}

impl Sent {
    /// Adds up the tunnels in the text of `/proc/net/dev`.
    fn parse(text: &str) -> Option<Self> {
        let mut total = Self::default();
        for (name, counters) in text.lines().filter_map(|line| line.split_once(':')) {
            if name.trim().starts_with(TUNNEL_PREFIX) {
                let mut sent = counters.split_whitespace().skip(RECEIVED_COLUMNS);
                total.bytes = total.bytes.wrapping_add(sent.next()?.parse().ok()?);
                total.packets = total.packets.wrapping_add(sent.next()?.parse().ok()?);
            }
        }
        Some(total)
    }

    /// Probes and their replies have one size, but for a few that are padded to the MTU. Whether the Ethernet header counts
    /// depends on the kernel.
    fn has_only_probes_since(self, before: Self, mtu: u16) -> bool {
        let packets = self.packets.wrapping_sub(before.packets);
        let bytes = self.bytes.wrapping_sub(before.bytes);
        let sizes = [frame::LEN, frame::LEN - ETHERNET_HEADER];
        let padding = (usize::from(mtu) + ETHERNET_HEADER).saturating_sub(frame::LEN);
        (0..=packets.min(MAX_PADDED)).any(|padded| {
            let rest = bytes.checked_sub(padded * padding);
            sizes.iter().any(|size| packets.checked_mul(*size) == rest)
        })
    }
}

/// The counters of one network's namespace.
pub(super) struct Traffic {
    file: File,
    /// The text of the file at the last call.
    text: Vec<u8>,
    last: Sent,
}

impl Traffic {
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            text: Vec::new(),
            last: Sent::default(),
        }
    }

    /// Whether only probes were sent since the last call.
    pub(super) fn is_quiet(&mut self, mtu: u16) -> bool {
        let mut text = Vec::with_capacity(self.text.len());
        let mut page = [0; 4096];
        loop {
            match self.file.read_at(&mut page, text.len() as u64) {
                Ok(0) => break,
                Ok(count) => text.extend_from_slice(&page[..count]),
                Err(_) => return false,
            }
        }
        if text == self.text {
            return true;
        }

        self.text = text;
        let sent = str::from_utf8(&self.text).ok().and_then(Sent::parse);
        sent.is_some_and(|sent| {
            sent.has_only_probes_since(std::mem::replace(&mut self.last, sent), mtu)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_syn_among_the_probes_is_traffic() {
        for (bytes, packets, is_quiet) in [
            (0, 0, true),
            (640, 20, true),
            (920, 20, true),
            (640 + 1450, 21, true),
            (5 * 1450, 5, false),
            (700, 21, false),
            (994, 21, false),
        ] {
            let text = format!(
                "  br0: 1 1 0 0 0 0 0 0 9 9\nvxlan0: 7 7 0 0 0 0 0 0 {bytes} {packets} 0\n"
            );
            assert_eq!(
                Sent::parse(&text)
                    .unwrap()
                    .has_only_probes_since(Sent::default(), 1450),
                is_quiet
            );
        }
    }
}
