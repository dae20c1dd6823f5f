//! Infers from cluster IPs which addresses Kubernetes reserves for Services. Pure.
//!
//! Each update of a listener makes Envoy keep the previous one for the drain time, with an index of
//! about 1 KiB for each network. A list of all cluster IPs would be large, and change with every
//! Service. Kubernetes picks the addresses at random, so a hundred of them reveal their range.

use std::net::IpAddr;

use ipnet::IpNet;

/// A network counts as reserved if each of its 16 equal parts has a cluster IP. It takes five
/// Service CIDRs within one network to pass this test and yet leave out an address.
const PART_BITS: u8 = 4;

/// Returns networks that contain all of `cluster_ips`, which must be sorted. Except for single
/// addresses, none contains one of `others`, so no cluster IP has a longer match among those.
pub(super) fn infer(cluster_ips: &[IpAddr], others: &[IpNet]) -> Vec<IpNet> {
    let mut ranges = Vec::new();
    for family in cluster_ips.chunk_by(|a, b| a.is_ipv4() == b.is_ipv4()) {
        add_ranges(family, others, &mut ranges);
    }
    ranges
}

fn add_ranges(addresses: &[IpAddr], others: &[IpNet], ranges: &mut Vec<IpNet>) {
    let (Some(first), Some(last)) = (addresses.first(), addresses.last()) else {
        return;
    };
    // Grow the network of the first address until it contains the last.
    let mut lower_half = IpNet::from(*first);
    let mut network = lower_half;
    while !network.contains(last)
        && let Some(larger) = network.supernet()
    {
        lower_half = network;
        network = larger;
    }

    let has_other = || others.iter().any(|other| network.contains(other));
    if first == last || (fills_every_part(addresses, network) && !has_other()) {
        ranges.push(network);
        return;
    }
    let middle = addresses.partition_point(|address| lower_half.contains(address));
    add_ranges(&addresses[..middle], others, ranges);
    add_ranges(&addresses[middle..], others, ranges);
}

fn fills_every_part(addresses: &[IpAddr], network: IpNet) -> bool {
    let Ok(mut parts) = network.subnets(network.prefix_len() + PART_BITS) else {
        return false;
    };
    parts.all(|part| {
        let start = addresses.partition_point(|address| *address < part.network());
        addresses.get(start).is_some_and(|next| part.contains(next))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn networks(text: &str) -> Vec<IpNet> {
        text.split_whitespace()
            .map(|it| it.parse().unwrap())
            .collect()
    }

    /// Returns 256 evenly spaced addresses of each range.
    fn spread(ranges: &str) -> Vec<IpAddr> {
        let parts = |range: IpNet| range.subnets(range.prefix_len() + 8).unwrap();
        let parts = networks(ranges).into_iter().flat_map(parts);
        parts.map(|part| part.broadcast()).collect()
    }

    #[test]
    fn used_ranges_are_found_and_the_addresses_between_them_are_left_out() {
        let ranges = "10.96.0.0/16 10.98.0.0/24 172.20.0.0/14 fd00:96::/108";
        assert_eq!(infer(&spread(ranges), &[]), networks(ranges));
        let few = ["10.96.0.1", "10.96.0.10"].map(|it| it.parse().unwrap());
        assert_eq!(infer(&few, &[]), networks("10.96.0.1/32 10.96.0.10/32"));
    }

    #[test]
    fn a_range_is_more_specific_than_the_other_networks_that_overlap_it() {
        let check = |other: &str, expected: &str| {
            let found = infer(&spread("10.96.0.0/16"), &networks(other));
            assert_eq!(found, networks(expected), "{other}");
        };
        check("10.0.0.0/8", "10.96.0.0/16");
        check("10.96.0.0/16", "10.96.0.0/17 10.96.128.0/17");
        check("10.96.0.0/17", "10.96.0.0/18 10.96.64.0/18 10.96.128.0/17");
    }

    proptest! {
        #[test]
        fn up_to_four_service_cidrs_are_never_exceeded(
            cidrs in vec((any::<u8>(), 25..=30_u8, btree_set(any::<u8>(), 1..128)), 1..=4),
        ) {
            let address = |last: u8| IpAddr::from(Ipv4Addr::new(10, 96, 0, last));
            let mut reserved = Vec::new();
            let mut cluster_ips = BTreeSet::new();
            for (start, length, used) in cidrs {
                let cidr = IpNet::new(address(start), length).unwrap();
                cluster_ips.extend(used.into_iter().map(address).filter(|it| cidr.contains(it)));
                reserved.push(cidr);
            }
            let ranges = infer(&Vec::from_iter(cluster_ips.clone()), &[]);
            for address in (0..=u8::MAX).map(address) {
                let is_in = |networks: &[IpNet]| networks.iter().any(|it| it.contains(&address));
                prop_assert!(is_in(&ranges) || !cluster_ips.contains(&address));
                prop_assert!(is_in(&reserved) || !is_in(&ranges));
            }
        }
    }
}
