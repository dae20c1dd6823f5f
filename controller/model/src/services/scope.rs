//! The Services that a workload declares that it calls. Its Envoy gets only those, so that its
//! memory does not grow with the mesh. A native sidecar preloads them, and fetches others on
//! demand.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::kinds::workload::split_scope_entry;
use crate::references::upstream_service;
use crate::{Mesh, Name, in_namespace};

/// Limit on a pod's scope in bytes, because every controller stores it for each replica.
const MAX_LIST_LEN: usize = 4096;
/// The namespaces in which distributions of Kubernetes run the cluster's DNS.
const DNS_NAMESPACES: [&str; 2] = ["kube-system", "openshift-dns"];
const DNS_PORT: u16 = 53;

/// A set of Services, which need not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceScope {
    namespaces: BTreeSet<String>,
    services: BTreeSet<Name>,
}

impl ServiceScope {
    /// Parses the comma-separated entries of a pod in `own_namespace`. An empty list is no scope.
    ///
    /// # Errors
    /// The list is too long, or an entry is invalid.
    pub fn parse_list(list: &str, own_namespace: &str) -> Result<Option<Self>, String> {
        if list.len() > MAX_LIST_LEN {
            return Err(format!(
                "it is longer than {MAX_LIST_LEN} bytes; list whole namespaces, as `NAMESPACE/*`"
            ));
        }
        let entries = list.split(',').map(str::trim);
        Self::parse(entries.filter(|entry| !entry.is_empty()), own_namespace)
    }

    /// Parses entries of the forms `NAME`, `NAMESPACE/NAME` and `NAMESPACE/*`, where the namespace
    /// `.` stands for `own_namespace`. Without entries, there is no scope.
    fn parse<'a>(
        entries: impl IntoIterator<Item = &'a str>,
        own_namespace: &str,
    ) -> Result<Option<Self>, String> {
        let mut scope = Self::default();
        for entry in entries {
            let (namespace, name) = split_scope_entry(entry)?;
            let namespace = if namespace == "." {
                own_namespace
            } else {
                namespace
            };
            if name == "*" {
                scope.namespaces.insert(namespace.to_owned());
            } else {
                scope.services.insert(Name::new(namespace, name));
            }
        }
        Ok((scope != Self::default()).then_some(scope))
    }

    /// Returns whether the scope has a Service.
    pub fn contains(&self, service: &Name) -> bool {
        self.namespaces.contains(&service.namespace) || self.services.contains(service)
    }

    /// Returns the Services that the scope names.
    pub fn services(&self) -> impl Iterator<Item = &Name> {
        self.services.iter()
    }

    /// Returns the namespaces that the scope has as a whole.
    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces.iter().map(String::as_str)
    }

    /// Returns the Services of the scope that exist.
    pub fn existing<'a>(&self, mesh: &'a Mesh) -> BTreeSet<&'a Name> {
        let mut found = BTreeSet::new();
        for namespace in &self.namespaces {
            found.extend(in_namespace(mesh.services(), namespace).map(|(name, _)| name));
        }
        for service in &self.services {
            found.extend(mesh.services().get_key_value(service).map(|(name, _)| name));
        }
        found
    }
}

impl Mesh {
    /// Returns the scope that a workload declares. That of a `Workload` takes precedence over that
    /// of a pod.
    pub fn declared_scope(&self, workload: &Name) -> Option<ServiceScope> {
        let (spec, namespace) = (self.workload(workload), &workload.namespace);
        let entries = spec.iter().flat_map(|spec| &spec.scope).map(String::as_str);
        match ServiceScope::parse(entries, namespace).ok()? {
            Some(scope) => Some(scope),
            None => ServiceScope::parse_list(&self.instance(workload)?.scope, namespace).ok()?,
        }
    }

    /// Returns the declared scope of a workload, with its explicit upstreams and the cluster's DNS.
    pub fn scope_of(&self, workload: &Name) -> Option<ServiceScope> {
        let mut scope = self.declared_scope(workload)?;
        let spec = self.workload(workload);
        for upstream in spec.iter().flat_map(|spec| &spec.upstreams) {
            scope.services.insert(upstream_service(workload, upstream));
        }
        // A resolver uses TCP only for a large response, so a missing entry would fail rarely.
        for namespace in DNS_NAMESPACES {
            for (name, entry) in in_namespace(self.services(), namespace) {
                if entry.object.spec.port(DNS_PORT).is_some() {
                    scope.services.insert(name.clone());
                }
            }
        }
        Some(scope)
    }

    /// Returns the cluster IPs of all Services, in ascending order.
    pub fn cluster_ips(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.cluster_ips.keys().copied()
    }

    /// Returns whether an address is the virtual IP or the cluster IP of a Service.
    pub fn is_service_ip(&self, address: &IpAddr) -> bool {
        self.vip_owner(address).is_some()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::TestLog;

    #[test]
    fn entries_name_services_and_namespaces() {
        let list = " api,\n pay/ledger, shared/*, ./db,";
        let scope = ServiceScope::parse_list(list, "shop").unwrap().unwrap();
        let has = |namespace: &str, name: &str| scope.contains(&Name::new(namespace, name));
        assert!(has("shop", "api") && has("shop", "db") && has("pay", "ledger"));
        assert!(has("shared", "any"));
        assert!(!has("shop", "web") && !has("pay", "api"));

        let own = ServiceScope::parse_list("./*", "shop").unwrap().unwrap();
        assert!(own.contains(&Name::new("shop", "web")));
        assert_eq!(ServiceScope::parse_list(" ", "shop"), Ok(None));
    }

    #[test]
    fn a_workloads_scope_has_its_upstreams_and_the_clusters_dns() {
        let service = |namespace: &str, name: &str, port: u16| {
            format!(
                "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{selector: {{app: a}}, ports: [{{port: {port}}}]}}\n---\n"
            )
        };
        let workload = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: web, namespace: shop}\nspec: {scope: [api], upstreams: [{listen: '127.0.0.1:9000', service: {name: db, port: 80}}]}\n";
        let services = [
            service("kube-system", "kube-dns", 53),
            service("kube-system", "metrics", 443),
            service("shop", "api", 80),
            service("shop", "db", 80),
            service("shop", "other", 53),
        ];
        let mut log = TestLog::new();
        log.put(&(services.concat() + workload))
            .into_result()
            .unwrap();
        let mesh = log.state.mesh();
        let scope = mesh.scope_of(&Name::new("shop", "web")).unwrap();
        let names = Vec::from_iter(scope.existing(mesh).into_iter().map(ToString::to_string));
        assert_eq!(names, ["kube-system/kube-dns", "shop/api", "shop/db"]);
    }

    #[test]
    fn an_invalid_entry_is_named() {
        for entry in ["*", "*/*", "api.shop", "a/b/c", "shop/", "/api", "api-*"] {
            let error = ServiceScope::parse_list(&format!("db,{entry}"), "shop").unwrap_err();
            assert!(error.starts_with(&format!("{entry:?} is not")), "{error}");
        }
        assert!(ServiceScope::parse_list(&"api,".repeat(MAX_LIST_LEN), "shop").is_err());
    }
}
