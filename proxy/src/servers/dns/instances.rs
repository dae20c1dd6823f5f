//! The records that are made from a service's instances: real addresses, and SRV. No IO.

use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use proxy_rules::snapshot::{ServiceInstance, ServiceInstances};
use rand::seq::{IteratorRandom, SliceRandom};

use super::message::{DnsLookup, DnsQuery, INSTANCE_LABEL, InstanceQuery, ZONE, address_data};

/// The instances in one answer. With their addresses, as many SRV records fit a TCP message.
const MAX_INSTANCES: usize = 256;

/// Which addresses a client can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Addressing {
    /// The client is meshed, and calls the service's virtual address.
    Virtual,
    Real,
}

/// Answers a query about `service`, which is `<service>.<namespace>`.
pub(super) fn answer(
    query: &DnsQuery,
    service: &str,
    wanted: &InstanceQuery,
    found: &ServiceInstances,
    addressing: Addressing,
) -> DnsLookup<'static> {
    let records = Records {
        query,
        service,
        found,
    };
    match wanted {
        InstanceQuery::Healthy => {
            let healthy = records.sample(|instance| !instance.healthy_ports.is_empty());
            records.addresses(&healthy)
        }
        InstanceQuery::Named(name) => match found.instances.iter().find(|it| it.name == *name) {
            Some(instance) => records.addresses(&[instance]),
            None => DnsLookup::NxDomain,
        },
        InstanceQuery::Port(name) => {
            let is_wanted = |port_name: &String| name.as_ref().is_none_or(|it| it == port_name);
            match found.ports.iter().find(|port| is_wanted(&port.name)) {
                Some(port) if query.kind() == RecordType::SRV => records.srv(port.port, addressing),
                Some(_) => DnsLookup::NoData,
                None if name.is_none() => DnsLookup::NoData,
                None => DnsLookup::NxDomain,
            }
        }
    }
}

struct Records<'a> {
    query: &'a DnsQuery,
    service: &'a str,
    found: &'a ServiceInstances,
}

impl Records<'_> {
    /// Returns instances in random order, because most clients use the first.
    fn sample(&self, is_wanted: impl Fn(&ServiceInstance) -> bool) -> Vec<&ServiceInstance> {
        let mut rng = rand::rng();
        let wanted = self.found.instances.iter().filter(|it| is_wanted(it));
        let mut chosen = wanted.sample(&mut rng, MAX_INSTANCES);
        chosen.shuffle(&mut rng);
        chosen
    }

    fn record(&self, name: &Name, data: RData) -> Record {
        Record::from_rdata(name.clone(), self.found.ttl_seconds, data)
    }

    fn addresses(&self, instances: &[&ServiceInstance]) -> DnsLookup<'static> {
        let mut answers = Vec::new();
        for address in instances.iter().flat_map(|instance| &instance.addresses) {
            let data = address_data(*address, self.query.kind());
            let record = data.map(|data| self.record(self.query.name(), data));
            // Several instances may run on one host.
            answers.extend(record.filter(|record| !answers.contains(record)));
        }
        DnsLookup::Records {
            answers,
            additionals: Vec::new(),
        }
    }

    fn srv(&self, port: u16, addressing: Addressing) -> DnsLookup<'static> {
        let mut answers = Vec::new();
        let mut additionals = Vec::new();
        let srv =
            |port, target| self.record(self.query.name(), RData::SRV(SRV::new(1, 1, port, target)));
        if addressing == Addressing::Virtual {
            let target = Name::from_ascii(format!("{}.{ZONE}.", self.service));
            answers.extend(target.map(|target| srv(port, target)));
        } else {
            for instance in self.sample(|instance| instance.healthy_ports.contains_key(&port)) {
                let target = format!(
                    "{}.{INSTANCE_LABEL}.{}.{ZONE}.",
                    instance.name, self.service
                );
                let Ok(target) = Name::from_ascii(target) else {
                    continue;
                };
                let addresses = instance.addresses.iter();
                let addresses = addresses.filter_map(|it| address_data(*it, RecordType::ANY));
                additionals.extend(addresses.map(|data| self.record(&target, data)));
                answers.push(srv(instance.healthy_ports[&port], target));
            }
        }
        DnsLookup::Records {
            answers,
            additionals,
        }
    }
}
