//! Finds a Service's `targetPort` that none of its workloads declares.
//!
//! A pod may listen on a port that it does not declare, so for a pod that is a fault only together
//! with a symptom: calls that fail, or policies that open only its declared ports.

use std::collections::BTreeMap;
use std::fmt;

use xds_api::ports::PROXY_METRICS;

use crate::change::Change;
use crate::finding::{Code, Finding};
use controller_capabilities::servers::{Server, equivalence};
use controller_model::kinds::{PortRef, ServicePort};
use controller_model::upgrade::UNNAMED_PORTS_LEVEL;
use controller_model::{Kind, Mesh, Name};

/// A `targetPort` that none of a Service's workloads declares. Its text has the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndeclaredPort {
    service: Name,
    port: u16,
    /// The port's position in the Service's `ports`.
    pub index: usize,
    pub target: PortRef,
    /// The first of the selected workloads.
    pub workload: Name,
    /// Its ports by number, each with its name, which may be empty.
    declared: BTreeMap<u16, String>,
    /// Whether the Service port has no endpoint as a result. Otherwise it may work.
    pub is_certain: bool,
}

/// How a workload stands to the target of a Service port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Declaration {
    /// It declares the target, or its ports are not known.
    Plausible,
    /// It is a pod that declares only other ports.
    Undeclared,
    /// It is no endpoint of the port.
    Unserved,
}

/// Returns the `targetPort` of a Service port, if the Service selects workloads and all of them
/// declare only other ports.
pub fn undeclared_target_port(mesh: &Mesh, service: &Name, port: u16) -> Option<UndeclaredPort> {
    let spec = mesh.service(service)?;
    let index = spec.ports.iter().position(|it| it.port == port)?;
    let mut selected = mesh.select(&service.namespace, &spec.selector);
    // A pod that is being replaced says nothing about the ports of its successors.
    selected.retain(|workload| !mesh.instance(workload).is_some_and(|it| it.draining));
    let mut is_certain = true;
    for workload in &selected {
        match declaration(mesh, workload, &spec.ports[index]) {
            Declaration::Plausible => return None,
            Declaration::Undeclared => is_certain = false,
            Declaration::Unserved => {}
        }
    }
    let workload = selected.into_iter().next()?;
    Some(UndeclaredPort {
        service: service.clone(),
        port,
        index,
        target: spec.ports[index].target(),
        declared: application_ports(mesh, &workload),
        workload,
        is_certain,
    })
}

fn declaration(mesh: &Mesh, workload: &Name, port: &ServicePort) -> Declaration {
    let declared = application_ports(mesh, workload);
    let (is_plausible, otherwise) =
        match (mesh.instance(workload), mesh.target_port(workload, port)) {
            (Some(_), None) => return Declaration::Unserved,
            (Some(pod), Some(target)) if pod.is_pod() => {
                let is_unknown = declared.is_empty() || mesh.level() < UNNAMED_PORTS_LEVEL;
                let is_declared = declared.contains_key(&target) || pod.port(target).is_some();
                (is_unknown || is_declared, Declaration::Undeclared)
            }
            (Some(host), Some(target)) => (host.health_of(target).is_some(), Declaration::Unserved),
            // A stopped host reports its ports when it starts.
            (None, target) => {
                let is_declared = target.is_some_and(|it| declared.contains_key(&it));
                (declared.is_empty() || is_declared, Declaration::Unserved)
            }
        };
    if is_plausible {
        Declaration::Plausible
    } else {
        otherwise
    }
}

/// Returns the ports of a workload by number, without the one that injection adds to a pod.
fn application_ports(mesh: &Mesh, workload: &Name) -> BTreeMap<u16, String> {
    let mut ports = BTreeMap::new();
    for (name, number) in mesh.declared_ports(workload) {
        ports.entry(number).or_insert_with(|| name.to_owned());
    }
    if let Some(pod) = mesh.instance(workload).filter(|it| it.is_pod()) {
        let unnamed = pod.unnamed_ports.iter();
        for number in unnamed.filter_map(|it| u16::try_from(*it).ok()) {
            ports.entry(number).or_default();
        }
        ports.remove(&PROXY_METRICS);
    }
    ports
}

impl UndeclaredPort {
    /// Returns the ports of [`Self::workload`], such as `8080 (http)`.
    pub fn declared_ports(&self) -> Vec<String> {
        let describe = |(number, name): (&u16, &String)| match name.as_str() {
            "" => number.to_string(),
            name => format!("{number} ({name})"),
        };
        self.declared.iter().map(describe).collect()
    }

    /// Returns whether the policies close the target to all clients, but open a declared port. A
    /// policy for the target is then most likely the wrong remedy.
    pub fn explains_denial(&self, mesh: &Mesh) -> bool {
        let is_closed =
            |port: u16| equivalence::admits_nothing(mesh, &Server::new(mesh, &self.workload, port));
        matches!(self.target, PortRef::Number(target) if is_closed(target))
            && self.declared.keys().any(|port| !is_closed(*port))
    }
}

impl fmt::Display for UndeclaredPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            service,
            port,
            workload,
            ..
        } = self;
        let target = match &self.target {
            PortRef::Number(number) => number.to_string(),
            PortRef::Name(name) => name.clone(),
        };
        write!(
            out,
            "port {port} of Service {service} has `targetPort: {target}`, which none of its workloads declares; "
        )?;
        if self.declared.is_empty() {
            write!(out, "declare the port in {workload}")
        } else {
            let declared = self.declared_ports().join(", ");
            write!(out, "use a port of {workload}: {declared}")
        }
    }
}

/// Finds the ports of edited Services that have no endpoints because of their `targetPort`.
pub(crate) fn find(change: &Change<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let edited = change.affected.objects.union(&change.written_keys);
    for key in edited.filter(|key| key.kind() == Kind::Service) {
        let spec = change.after.service(&key.name);
        for port in spec.iter().flat_map(|spec| &spec.ports) {
            let unserved = |mesh: &Mesh| {
                undeclared_target_port(mesh, &key.name, port.port).filter(|it| it.is_certain)
            };
            if let Some(found) = unserved(change.after)
                && (change.written_keys.contains(key) || unserved(change.before).is_none())
            {
                findings.push(Finding::new(Code::Closed, key, found.to_string()));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::detachment::tests::{object, service, write};
    use crate::review;
    use crate::tests::{allow, check, deny_by_default};
    use controller_model::testing::TestLog;
    use controller_model::testing::observe::{pod, source};
    use controller_model::{Command, Instance, InstancePort, Observe};

    fn web(target: &str) -> String {
        service("web", &format!("port: 80, targetPort: {target}"))
    }

    /// Returns a mesh with an injected pod that declares some ports without a name.
    fn cluster(unnamed_ports: &[u32], objects: &[&str]) -> Mesh {
        let metrics = InstancePort {
            name: "maille-metrics".to_owned(),
            port: PROXY_METRICS.into(),
            ..InstancePort::default()
        };
        let pod = Instance {
            ports: vec![metrics],
            unnamed_ports: unnamed_ports.to_vec(),
            ..pod("web-1", source("p1", 1))
        };
        let mut log = TestLog::new();
        log.run(Command::Observe(Observe {
            namespaces: vec!["shop".to_owned()],
            pods: vec![pod],
            ..Observe::default()
        }));
        write(log.state.mesh(), &objects.concat())
    }

    #[test]
    fn a_pods_target_port_is_blamed_only_with_a_symptom() {
        const BLAMED: &str = "`targetPort: 80`, which none of its workloads declares; use a port of shop/web-1: 8080";
        const ADVISED: &str = "add an Allow policy";
        let policy = allow(&["rules: [{to: [{ports: [8080]}]}]"]);
        let closed = deny_by_default() + &policy;
        let (right, wrong) = (web("8080"), web("80"));
        for (declared, objects, edit, expected) in [
            (&[8080][..], [&*right, &*closed], &wrong, Some(BLAMED)),
            (&[8080, 80], [&right, &closed], &wrong, Some(ADVISED)),
            (&[], [&right, &closed], &wrong, Some(ADVISED)),
            // The port has worked without a declaration.
            (&[8080], [&wrong, ""], &closed, Some(ADVISED)),
            (&[8080], [&right, ""], &wrong, None),
            (
                &[8080],
                [&right, ""],
                &web("http"),
                Some("`targetPort: http`"),
            ),
        ] {
            let before = cluster(declared, &objects);
            let found = review(&before, &write(&before, edit), &[]).findings;
            let texts = Vec::from_iter(found.iter().map(|it| it.text.as_str()));
            let is_expected = match (expected, &texts[..]) {
                (Some(part), [text]) => text.contains(part),
                (expected, texts) => expected.is_none() && texts.is_empty(),
            };
            assert!(is_expected, "{declared:?} {edit}: {texts:#?}");
        }
    }

    #[test]
    fn a_port_that_no_host_lists_gets_a_warning() {
        let warning = [(Code::Closed, "use a port of shop/blue: 8080 (http)")];
        check(&[], &service("blue", "port: 80"), &warning);
        check(&[], &service("blue", "port: 80, targetPort: web"), &warning);
        check(&[], &service("blue", "port: 80, targetPort: http"), &[]);
        let stopped = object(Kind::Workload, "later, labels: {app: later}", "");
        check(
            &[&stopped],
            &service("later", "port: 80, targetPort: web"),
            &[],
        );
    }
}
