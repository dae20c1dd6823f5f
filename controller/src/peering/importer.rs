//! Validates a peered mesh's stream, and turns it into the commands that change the imports. Pure.
//!
//! The other mesh is trusted only for its own trust domain, and only within limits. An invalid
//! Service is rejected alone, so that revocations and the other Services still arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::sync::Arc;

use xds_api::maille::v1::{ExportUpdate, ExportedEndpoint, ExportedService, PeeringTrust};
use xds_api::spiffe::SpiffeId;

use super::batches;
use super::dial::one_line;
use controller_core::security::pki;
use controller_model::kinds::{PeeringSpec, StringFormat};
use controller_model::peering::{PeeredMesh, UpdateLink};
use controller_model::{Mesh, Name};

const MAX_SERVICES: usize = 10_000;
/// The limit for all Services of one Peering, in which an endpoint counts once for each port.
const MAX_ENDPOINTS: usize = 100_000;
const MAX_PORTS: usize = 256;
/// A mesh has two during a rotation.
const MAX_ROOTS: usize = 8;
/// The limit on each text that has no format of its own.
const MAX_TEXT_BYTES: usize = 320;
/// The rejections that are remembered. The status names one of them.
const MAX_REJECTIONS: usize = 100;

/// The imports of one Peering, as of the last update of one stream.
#[derive(Debug)]
pub(super) struct Importer {
    spec: PeeringSpec,
    trust: Option<PeeringTrust>,
    services: BTreeMap<Name, Arc<ExportedService>>,
    endpoint_count: usize,
    /// The stored Services that the initial list has not had so far. `None` once it is complete.
    unlisted: Option<BTreeSet<Name>>,
    rejections: BTreeMap<Name, String>,
    /// What has changed since the last call of `take_changes`.
    changed: BTreeSet<Name>,
    has_new_trust: bool,
}

impl Importer {
    /// Starts from the committed imports, so that only differences are written.
    pub(super) fn new(mesh: &Mesh, peered: PeeredMesh<'_>) -> Self {
        let stored = mesh.imports_of(peered.name);
        let services: BTreeMap<_, _> = stored
            .map(|(name, it)| (name.clone(), it.clone()))
            .collect();
        Self {
            spec: peered.spec.clone(),
            trust: peered.trust().cloned(),
            endpoint_count: services.values().map(|it| endpoint_count(it)).sum(),
            unlisted: Some(services.keys().cloned().collect()),
            services,
            rejections: BTreeMap::new(),
            changed: BTreeSet::new(),
            has_new_trust: false,
        }
    }

    /// Returns whether the initial list is complete.
    pub(super) fn is_current(&self) -> bool {
        self.unlisted.is_none()
    }

    /// Describes what was rejected, or returns an empty text.
    pub(super) fn problem(&self) -> String {
        let Some((name, reason)) = self.rejections.first_key_value() else {
            return String::new();
        };
        let more = match self.rejections.len() - 1 {
            0 => String::new(),
            count => format!("; at least {count} more have problems"),
        };
        one_line(&format!("the export of Service {name} {reason}")) + &more
    }

    /// Applies an update. Fails if its trust is invalid, without which nothing else is of use.
    pub(super) fn receive(&mut self, update: ExportUpdate) -> Result<(), String> {
        if let Some(trust) = update.trust {
            let trust = Some(validate_trust(trust, &self.spec.trust_domain)?);
            self.has_new_trust |= trust != self.trust;
            self.trust = trust;
        }
        for service in &update.removed {
            self.rejections.remove(&name_of(service));
            self.set(&name_of(service), None);
        }
        for service in update.services {
            self.put(service);
        }
        if update.completes_list {
            for name in self.unlisted.take().unwrap_or_default() {
                self.set(&name, None);
            }
        }
        Ok(())
    }

    /// Returns the commands for the changes so far, without the name of their Peering.
    pub(super) fn take_changes(&mut self) -> Vec<UpdateLink> {
        let (mut services, mut removed) = (Vec::new(), Vec::new());
        for name in std::mem::take(&mut self.changed) {
            match self.services.get(&name) {
                Some(service) => services.push(ExportedService::clone(service)),
                None => removed.push(name),
            }
        }
        let has_new_trust = std::mem::take(&mut self.has_new_trust);
        let mut trust = self.trust.clone().filter(|_| has_new_trust);
        let commands = batches(services).into_iter().map(|services| UpdateLink {
            trust: trust.take(),
            services,
            removed: std::mem::take(&mut removed),
            ..UpdateLink::default()
        });
        commands.filter(|it| *it != UpdateLink::default()).collect()
    }

    fn put(&mut self, mut service: ExportedService) {
        let name = name_of(&service);
        if !self.spec.imports(&name.namespace) {
            return;
        }
        if let Some(unlisted) = &mut self.unlisted {
            unlisted.remove(&name);
        }
        let problem = match self.check_service(&name, &service) {
            Ok(()) => {
                let problem = self.remove_invalid_endpoints(&mut service);
                self.set(&name, Some(service));
                problem
            }
            Err(reason) => {
                self.set(&name, None);
                Some(format!("is rejected: {reason}"))
            }
        };
        self.rejections.remove(&name);
        if let Some(problem) = problem.filter(|_| self.rejections.len() < MAX_REJECTIONS) {
            let name = Name::new(one_line(&name.namespace), one_line(&name.name));
            self.rejections.insert(name, one_line(&problem));
        }
    }

    fn set(&mut self, name: &Name, service: Option<ExportedService>) {
        if self.services.get(name).map(|it| &**it) == service.as_ref() {
            return;
        }
        self.endpoint_count += service.as_ref().map_or(0, endpoint_count);
        let before = match service {
            Some(service) => self.services.insert(name.clone(), Arc::new(service)),
            None => self.services.remove(name),
        };
        self.endpoint_count -= before.map_or(0, |it| endpoint_count(&it));
        self.changed.insert(name.clone());
    }

    fn check_service(&self, name: &Name, service: &ExportedService) -> Result<(), String> {
        StringFormat::Label.check(&name.namespace)?;
        StringFormat::Label.check(&name.name)?;
        let mut numbers = BTreeSet::new();
        let has_valid_ports = service.ports.iter().all(|port| {
            is_port(port.port)
                && numbers.insert(port.port)
                && (port.name.is_empty() || StringFormat::Label.check(&port.name).is_ok())
                && is_text(&port.app_protocol)
        });
        let mut others = service.other_ports.iter();
        let has_valid_others = others.len() <= MAX_PORTS
            && others.all(|it| is_port(it.port) && is_text(&it.name) && is_text(&it.protocol));
        if !has_valid_ports || !has_valid_others || numbers.len() > MAX_PORTS {
            return Err("its ports are invalid, or too many".to_owned());
        }
        if !is_text(&service.created) || !is_text(&service.traffic_distribution) {
            return Err("it is malformed".to_owned());
        }
        let before = self.services.get(name);
        let others = self.endpoint_count - before.map_or(0, |it| endpoint_count(it));
        if (before.is_none() && self.services.len() >= MAX_SERVICES)
            || others + endpoint_count(service) > MAX_ENDPOINTS
        {
            return Err(format!(
                "a Peering imports at most {MAX_SERVICES} Services and {MAX_ENDPOINTS} endpoints; narrow `importNamespaces`"
            ));
        }
        Ok(())
    }

    /// Returns the problem of the last endpoint that was removed.
    fn remove_invalid_endpoints(&self, service: &mut ExportedService) -> Option<String> {
        let mut problem = None;
        for port in &mut service.ports {
            port.endpoints.retain(|endpoint| {
                let found = self.endpoint_problem(endpoint);
                let address = &endpoint.address;
                let text = found.map(|it| format!("loses its endpoint {address}, which {it}"));
                problem = text.or(problem.take());
                found.is_none()
            });
        }
        problem
    }

    fn endpoint_problem(&self, endpoint: &ExportedEndpoint) -> Option<&'static str> {
        let is_valid = is_port(endpoint.target_port)
            && is_port(endpoint.mesh_port)
            && is_text(&endpoint.workload)
            && is_text(&endpoint.locality);
        let address = endpoint.address.parse::<IpAddr>().ok().filter(|_| is_valid);
        match address {
            None => Some("is malformed"),
            Some(_) if !is_workload_of(&endpoint.identity, &self.spec.trust_domain) => {
                Some("has no identity in that mesh's trust domain")
            }
            Some(address) if !self.spec.allows_address(address) => {
                Some("is outside the Peering's `networks`")
            }
            Some(address) if self.spec.is_host_local(address) => {
                Some("would lead each client to its own host; list it in the Peering's `networks`")
            }
            Some(_) => None,
        }
    }
}

fn validate_trust(mut trust: PeeringTrust, domain: &str) -> Result<PeeringTrust, String> {
    let mut roots = trust.roots.iter();
    if !(1..=MAX_ROOTS).contains(&roots.len())
        || !roots.all(|der| pki::parse(der).is_ok_and(|root| root.is_ca))
        || trust.confirmed_roots.len() > MAX_ROOTS
    {
        return Err("the other mesh has sent invalid roots".to_owned());
    }
    if let Some(revoked) = &mut trust.revoked {
        revoked.identities.retain(|it| is_workload_of(it, domain));
        revoked.certificates.retain(|hash| hash.len() == 32);
    }
    Ok(trust)
}

fn name_of(service: &ExportedService) -> Name {
    Name::new(service.namespace.as_str(), service.name.as_str())
}

fn endpoint_count(service: &ExportedService) -> usize {
    service.ports.iter().map(|port| port.endpoints.len()).sum()
}

pub(super) fn is_workload_of(identity: &str, domain: &str) -> bool {
    let parsed = identity.parse::<SpiffeId>();
    parsed.is_ok_and(|id| id.trust_domain() == domain && id.namespace().is_some())
}

fn is_port(number: u32) -> bool {
    u16::try_from(number)
        .ok()
        .and_then(NonZeroU16::new)
        .is_some()
}

fn is_text(text: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Panics unless an encoded update yields only imports of the other trust domain, in a state that
/// survives a snapshot.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn check_import(input: &[u8]) {
    use controller_model::State;
    use controller_model::testing::peering::{peered_log, update_link};

    let Ok(update) = <ExportUpdate as prost::Message>::decode(input) else {
        return;
    };
    let mut log = peered_log();
    let mesh = log.state.mesh();
    let mut importer = Importer::new(
        mesh,
        mesh.peered_mesh("east")
            .expect("the fixture has this Peering"),
    );
    if importer.receive(update).is_err() {
        return;
    }
    assert!(!importer.problem().contains('\n'));
    for command in importer.take_changes() {
        update_link(&mut log, command);
    }
    let ports = log
        .state
        .mesh()
        .imports_of("east")
        .flat_map(|(_, it)| &it.ports);
    for endpoint in ports.flat_map(|it| &it.endpoints) {
        assert!(
            endpoint.identity.starts_with("spiffe://east/"),
            "{endpoint:?}"
        );
    }
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    assert_eq!(State::decode(&bytes[..]).ok(), Some(log.state));
}
