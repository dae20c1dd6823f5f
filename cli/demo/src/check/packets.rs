//! Reassembles the TCP streams of a packet capture.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use etherparse::{LaxNetSlice, LaxSlicedPacket, TcpSlice, TransportSlice};

/// One direction of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowKey {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

/// The data sent in one direction.
#[derive(Clone, Debug, Default)]
pub(super) struct Flow {
    /// Sequence number of the first byte, once a SYN was seen.
    start: Option<u32>,
    segments: BTreeMap<u32, Vec<u8>>,
}

impl Flow {
    /// Reassembles the stream up to the first gap. Empty if the SYN was not captured.
    pub(super) fn bytes(&self) -> Vec<u8> {
        let Some(start) = self.start else {
            return Vec::new();
        };
        // Sequence numbers wrap, so order by the offset from the start.
        let mut ordered = self
            .segments
            .iter()
            .map(|(sequence, bytes)| (sequence.wrapping_sub(start) as usize, bytes))
            .collect::<Vec<_>>();
        ordered.sort();
        let mut stream = Vec::new();
        for (offset, bytes) in ordered {
            if offset > stream.len() {
                break;
            }
            // Skip the overlap of a segment that was retransmitted or captured on several
            // interfaces.
            stream.extend(bytes.iter().skip(stream.len() - offset));
        }
        stream
    }

    /// Returns whether any segment, or the reassembled stream, contains these bytes.
    pub(super) fn contains(&self, needle: &[u8]) -> bool {
        let within = |bytes: &[u8]| bytes.windows(needle.len()).any(|window| window == needle);
        self.segments.values().any(|segment| within(segment)) || within(&self.bytes())
    }
}

/// Parses a pcap file into flows. An invalid file has none, which fails every check of the wire.
pub(super) fn parse_flows(pcap: &[u8]) -> BTreeMap<FlowKey, Flow> {
    let mut flows = BTreeMap::<FlowKey, Flow>::new();
    let Ok((_, capture)) = pcap_parser::parse_pcap(pcap) else {
        return flows;
    };
    for (key, segment) in capture
        .blocks
        .iter()
        .filter_map(|block| parse_tcp(block.data))
    {
        let flow = flows.entry(key).or_default();
        let (sequence, payload) = (segment.sequence_number(), segment.payload());
        if segment.syn() {
            flow.start = Some(sequence.wrapping_add(1));
        } else if !payload.is_empty() {
            let stored = flow.segments.entry(sequence).or_default();
            if stored.len() < payload.len() {
                *stored = payload.to_vec();
            }
        }
    }
    flows
}

fn parse_tcp(frame: &[u8]) -> Option<(FlowKey, TcpSlice<'_>)> {
    // Strict parsing would drop packets whose IP length is 0 because of segmentation offload.
    let packet = LaxSlicedPacket::from_ethernet(frame).ok()?;
    let (from, to): (IpAddr, IpAddr) = match packet.net? {
        LaxNetSlice::Ipv4(ip) => {
            let header = ip.header();
            (
                header.source_addr().into(),
                header.destination_addr().into(),
            )
        }
        LaxNetSlice::Ipv6(ip) => {
            let header = ip.header();
            (
                header.source_addr().into(),
                header.destination_addr().into(),
            )
        }
        LaxNetSlice::Arp(_) => return None,
    };
    let TransportSlice::Tcp(segment) = packet.transport? else {
        return None;
    };
    let key = FlowKey {
        from: SocketAddr::new(from, segment.source_port()),
        to: SocketAddr::new(to, segment.destination_port()),
    };
    Some((key, segment))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::capture::PCAP_HEADER;

    const IPV4: u16 = 0x0800;
    const IPV6: u16 = 0x86dd;
    const TCP: u8 = 6;
    const SYN: u8 = 0x02;

    fn packet(sequence: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut tcp = vec![0x12, 0x87, 0x20, 0x00];
        tcp.extend(sequence.to_be_bytes());
        tcp.extend([0, 0, 0, 0, 0x50, flags, 0, 0, 0, 0, 0, 0]);
        tcp.extend(payload);
        let mut packet = vec![0u8; 12];
        packet.extend(IPV4.to_be_bytes());
        packet.extend([0x45, 0]);
        packet.extend((20 + tcp.len() as u16).to_be_bytes());
        packet.extend([0, 0, 0, 0, 64, TCP, 0, 0, 10, 47, 0, 21, 10, 47, 0, 22]);
        packet.extend(tcp);
        packet
    }

    fn capture(packets: &[Vec<u8>]) -> Vec<u8> {
        let mut pcap = PCAP_HEADER.map(u32::to_le_bytes).concat();
        for packet in packets {
            let length = (packet.len() as u32).to_le_bytes();
            pcap.extend([[0; 4], [0; 4], length, length].concat());
            pcap.extend(packet);
        }
        pcap
    }

    fn check(packets: &[Vec<u8>], expected: &[u8]) {
        let flows = parse_flows(&capture(packets));
        assert_eq!(flows.len(), 1);
        let flow = flows.values().next().map(Flow::bytes).unwrap_or_default();
        assert_eq!(flow, expected);
    }

    #[test]
    fn segments_are_reordered_and_deduplicated() {
        let syn = packet(u32::MAX - 2, SYN, b"");
        let parts = [
            packet(u32::MAX - 1, 0x10, b"ab"),
            packet(0, 0x10, b"cd"),
            packet(2, 0x10, b"ef"),
        ];
        check(
            &[
                syn.clone(),
                parts[1].clone(),
                parts[0].clone(),
                parts[1].clone(),
                parts[2].clone(),
            ],
            b"abcdef",
        );
        // Reassembly stops at a gap.
        check(&[syn.clone(), parts[0].clone(), parts[2].clone()], b"ab");
        // Padding of short frames is not data.
        let padded = [parts[0].clone(), vec![0; 6]].concat();
        check(&[syn, padded], b"ab");
    }

    #[test]
    fn a_marker_is_found_in_offloaded_and_ipv6_packets() {
        let mut offloaded = packet(10, 0x10, b"marker");
        offloaded[16..18].fill(0);
        let tcp = &offloaded[34..];
        let mut ipv6 = vec![0u8; 12];
        ipv6.extend(IPV6.to_be_bytes());
        ipv6.extend([0x60, 0, 0, 0, 0, tcp.len() as u8, TCP, 64]);
        ipv6.extend([1; 32]);
        ipv6.extend(tcp);
        let flows = parse_flows(&capture(&[offloaded, ipv6]));
        assert_eq!(flows.len(), 2);
        assert!(flows.values().all(|flow| flow.contains(b"marker")));
    }

    #[test]
    fn a_marker_is_found_across_segments() {
        let packets = [
            packet(9, SYN, b""),
            packet(10, 0x10, b"mar"),
            packet(13, 0x10, b"ker"),
        ];
        let flows = parse_flows(&capture(&packets));
        let flow = flows.values().next().cloned().unwrap_or_default();
        assert!(flow.contains(b"marker"));
        assert!(!flow.contains(b"other"));
    }
}
