//! Virtual IP allocation: one IPv4 and one IPv6 address per Service, assigned in order and
//! quarantined after release.

mod former;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use imbl::{OrdMap, OrdSet};
use ipnet::{Ipv4Net, Ipv6Net};

use crate::apply::replay::OldRule;
use crate::peering::{import_name, imported_name};
use crate::{
    Mesh, Name,
    kinds::mesh_settings::VipRange,
    limits::{MAX_EXPIRIES_PER_ENTRY, VIP_QUARANTINE_ENTRIES},
};

/// A Service's virtual IPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Vip {
    pub v4: Ipv4Addr,
    pub v6: Ipv6Addr,
}

impl Vip {
    /// Returns both addresses, IPv4 first.
    pub const fn addresses(&self) -> [IpAddr; 2] {
        [IpAddr::V4(self.v4), IpAddr::V6(self.v6)]
    }
}

/// The default IPv4 range: reserved since 1989 and not routed.
const DEFAULT_V4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 4);
/// The default IPv6 range: a ULA whose prefix spells the product's name.
const DEFAULT_V6: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd4d, 0x6169, 0x6c6c, 0x65, 0, 0, 0, 0), 64);

/// Returns the configured ranges, or the defaults.
pub fn ranges(settings: &VipRange) -> (Ipv4Net, Ipv6Net) {
    (
        settings.v4.unwrap_or(DEFAULT_V4).trunc(),
        settings.v6.unwrap_or(DEFAULT_V6).trunc(),
    )
}

/// Allocator state: the next addresses, and the released ones in quarantine.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct VipPool {
    pub(crate) next_v4: u64,
    pub(crate) next_v6: u64,
    /// Maps an address to the log index at which it was released.
    pub(crate) quarantined: OrdMap<IpAddr, u64>,
    /// Derived from `quarantined`, in order of release.
    pub(crate) by_release: OrdSet<(u64, IpAddr)>,
    pub(crate) former: former::FormerVips,
}

/// A range has no free address.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RangeFull(pub(crate) &'static str);

impl VipPool {
    /// Assigns addresses to Services that have none in the current ranges, and releases unneeded
    /// ones. A changed Service includes its import. Once a range is full, the rest get none.
    pub(crate) fn reconcile(
        &mut self,
        mesh: &mut Mesh,
        changed: &[Name],
        ranges_changed: bool,
        log_index: u64,
    ) -> Result<(), RangeFull> {
        let settings = mesh
            .settings()
            .map(|entry| entry.object.spec.vip_range.clone())
            .unwrap_or_default();
        let ranges = ranges(&settings);
        let mut names = Vec::new();
        if ranges_changed {
            let is_import = |name: &&Name| imported_name(name).is_some();
            let imports = mesh.vips.keys().filter(is_import);
            let imports = imports.chain(mesh.import_specs.keys());
            names.extend(mesh.services().keys().chain(imports).cloned());
        }
        names.extend(changed.iter().flat_map(|it| [it.clone(), import_name(it)]));
        let mut result = Ok(());
        for name in &names {
            let is_needed =
                mesh.services().contains_key(name) || mesh.import_specs.contains_key(name);
            let current = mesh.vips.get(name).copied();
            let in_range =
                current.is_some_and(|vip| ranges.0.contains(&vip.v4) && ranges.1.contains(&vip.v6));
            if is_needed == current.is_some() && (in_range || !is_needed) {
                continue;
            }
            if let Some(vip) = current {
                self.release(mesh, name, vip, log_index);
            }
            if is_needed && !self.reclaim(mesh, name, ranges) && result.is_ok() {
                result = self.assign(mesh, name, ranges);
            }
        }
        result
    }

    /// Frees addresses whose quarantine has ended. Returns whether there were any.
    pub(crate) fn expire(&mut self, log_index: u64) -> bool {
        let before = self.quarantined.len();
        for _ in 0..MAX_EXPIRIES_PER_ENTRY {
            match self.by_release.get_min().copied() {
                Some((released, address)) if released + VIP_QUARANTINE_ENTRIES <= log_index => {
                    self.by_release.remove(&(released, address));
                    self.quarantined.remove(&address);
                }
                _ => break,
            }
        }
        self.quarantined.len() < before
    }

    pub(crate) fn quarantine(&mut self, address: IpAddr, released: u64) {
        self.quarantined.insert(address, released);
        self.by_release.insert((released, address));
    }

    fn release(&mut self, mesh: &mut Mesh, name: &Name, vip: Vip, log_index: u64) {
        mesh.vips.remove(name);
        if imported_name(name).is_some() && !mesh.follows(OldRule::ImportsLoseTheirAddresses) {
            self.former.insert(name.clone(), vip, log_index);
        }
        for address in vip.addresses() {
            mesh.vip_owners.remove(&address);
            self.quarantine(address, log_index);
        }
    }

    /// Gives a returning import its former addresses. Returns whether they were still free.
    fn reclaim(&mut self, mesh: &mut Mesh, name: &Name, (v4, v6): (Ipv4Net, Ipv6Net)) -> bool {
        let Some((vip, released)) = self.former.take(name) else {
            return false;
        };
        // A later quarantine is that of another Service, whose clients may still use the address.
        let is_free = |address: &IpAddr| {
            !mesh.vip_owners.contains_key(address)
                && self
                    .quarantined
                    .get(address)
                    .is_none_or(|at| *at == released)
        };
        if !v4.contains(&vip.v4) || !v6.contains(&vip.v6) || !vip.addresses().iter().all(is_free) {
            return false;
        }
        for address in vip.addresses() {
            self.quarantined.remove(&address);
            self.by_release.remove(&(released, address));
        }
        mesh.put_vip(name, vip);
        true
    }

    fn assign(
        &mut self,
        mesh: &mut Mesh,
        name: &Name,
        ranges: (Ipv4Net, Ipv6Net),
    ) -> Result<(), RangeFull> {
        let (v4, v6) = ranges;
        let is_taken = |address: IpAddr| {
            mesh.vip_owners.contains_key(&address) || self.quarantined.contains_key(&address)
        };
        let occupied = mesh.vip_owners.len() + self.quarantined.len();

        // Skip the network and broadcast addresses, for software that treats the range as a subnet.
        let hosts = (1u64 << (32 - v4.prefix_len())) - 2;
        let address_at = |offset: u64| {
            Ipv4Addr::from_bits(v4.addr().to_bits() + u32::try_from(offset + 1).unwrap_or(1))
        };
        let offset = first_free(self.next_v4, hosts, occupied, |offset| {
            is_taken(address_at(offset).into())
        })
        .ok_or(RangeFull("vipRange.v4"))?;
        let v4_address = address_at(offset);
        self.next_v4 = (offset + 1) % hosts;

        let hosts = u64::MAX
            >> 64u32
                .saturating_sub(128 - u32::from(v6.prefix_len()))
                .min(63);
        let address_at =
            |offset: u64| Ipv6Addr::from_bits(v6.addr().to_bits() + u128::from(offset) + 1);
        let offset = first_free(self.next_v6, hosts - 1, occupied, |offset| {
            is_taken(address_at(offset).into())
        })
        .ok_or(RangeFull("vipRange.v6"))?;
        let v6_address = address_at(offset);
        self.next_v6 = (offset + 1) % (hosts - 1);

        let vip = Vip {
            v4: v4_address,
            v6: v6_address,
        };
        mesh.put_vip(name, vip);
        Ok(())
    }
}

impl Mesh {
    pub(crate) fn put_vip(&mut self, name: &Name, vip: Vip) {
        self.vips.insert(name.clone(), vip);
        for address in vip.addresses() {
            self.vip_owners.insert(address, name.clone());
        }
    }
}

/// Returns the first free offset from `start`, wrapping around. Tries at most `occupied + 1`
/// offsets.
fn first_free(
    start: u64,
    hosts: u64,
    occupied: usize,
    is_taken: impl Fn(u64) -> bool,
) -> Option<u64> {
    let tries = hosts.min(occupied as u64 + 1);
    (0..tries)
        .map(|step| (start % hosts + step) % hosts)
        .find(|offset| !is_taken(*offset))
}
