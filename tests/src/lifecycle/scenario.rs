//! The mesh under test, its policies, clients and edits, as read from `tests/fixtures/lifecycle`.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, ensure};
use rustls::ClientConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::edit::{Edit, Objects, key};
use crate::binaries::repository;
use crate::gateway::TestAuthority;
use crate::issuer::inline_issuer_and_token;
use crate::mesh::{NAMESPACE, object};
use crate::ports;

/// The files of the areas.
const AREAS: [&str; 2] = ["services.yaml", "gateways.yaml"];

/// Where the mesh runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Environment {
    Hosts,
    Kubernetes,
}

/// An application with a sidecar, or the proxy of a Gateway.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Workload {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) gateway: bool,
    /// The labels that a host's sidecar reports.
    pub(super) labels: BTreeMap<String, String>,
    pub(super) ports: Vec<u16>,
}

/// A source of requests for one target.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Client {
    pub(super) name: String,
    target: String,
    /// The Service that it calls through the sidecar of `caller`, unless it calls a Gateway.
    pub(super) service: String,
    pub(super) gateway: Option<String>,
    /// The port of the listener, or on hosts that of the sidecar's upstream.
    pub(super) port: u16,
    pub(super) tls: bool,
    pub(super) host: String,
    /// The target's policies, as (name in [`POLICIES`](super::POLICIES), key).
    #[serde(skip)]
    pub(super) policies: Vec<(String, String)>,
}

/// Processes and edits that affect each other. A random sequence stays in one area.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Area {
    pub(super) workloads: Vec<String>,
    objects: Vec<Value>,
    pub(super) edits: Vec<Edit>,
    /// The deletion and the renaming of each object.
    #[serde(skip)]
    pub(super) removals: Vec<Edit>,
}

#[derive(Debug, Deserialize)]
struct MeshFile {
    workloads: Vec<Workload>,
    policies: BTreeMap<String, Value>,
    targets: BTreeMap<String, Target>,
    clients: Vec<Client>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Target {
    /// The fields that each of its policies has.
    spec: BTreeMap<String, Value>,
    policies: Vec<String>,
}

/// Everything that a run needs, with its ports and keys chosen.
#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) environment: Environment,
    pub(super) workloads: Vec<Workload>,
    pub(super) clients: Vec<Client>,
    pub(super) areas: Vec<Area>,
    /// All objects except the policies.
    pub(super) objects: Objects,
    pub(super) policies: Objects,
    /// A token that the `JWTPolicy`s accept.
    pub(super) token: String,
    pub(super) tls: Arc<ClientConfig>,
}

impl Scenario {
    /// Reads the files. Targets get only the policies that `selected` names.
    pub(super) fn load(environment: Environment, selected: &[&str]) -> anyhow::Result<Self> {
        let authority = TestAuthority::new("public root")?;
        let certificate = authority.issue("*.shop.test")?;
        let (issuer, token) = inline_issuer_and_token()?;
        let mut reader = Reader {
            environment,
            variables: BTreeMap::from([
                ("$ISSUER".to_owned(), issuer),
                ("$CERTIFICATE".to_owned(), certificate.pem().into()),
                ("$KEY".to_owned(), certificate.key_pem().into()),
            ]),
        };
        let mut mesh: MeshFile = reader.read("mesh.yaml")?;
        let policies = mesh.attach_policies(selected)?;
        let (mut areas, mut objects) = (Vec::new(), Objects::new());
        for file in AREAS {
            let mut area: Area = reader.read(file)?;
            for object in &area.objects {
                objects.insert(key(object), object.clone());
                area.removals.push(Edit::delete(object));
                // A pod under another name would have no application.
                if object["kind"] != "Pod" {
                    area.removals.push(Edit::rename(object));
                }
            }
            areas.push(area);
        }
        for key in areas
            .iter()
            .flat_map(|it| &it.edits)
            .flat_map(Edit::changed)
        {
            ensure!(objects.contains_key(key), "an edit names the unknown {key}");
        }
        Ok(Scenario {
            environment,
            workloads: mesh.workloads,
            clients: mesh.clients,
            areas,
            objects,
            policies,
            token,
            tls: authority.client_config(None)?,
        })
    }

    /// Returns a workload by name. Fails if there is none.
    pub(super) fn workload(&self, name: &str) -> anyhow::Result<&Workload> {
        let found = self.workloads.iter().find(|it| it.name == name);
        found.with_context(|| format!("there is no workload {name}"))
    }
}

impl Workload {
    pub(super) fn service_account(&self) -> String {
        if self.gateway {
            xds_api::gateway::service_account(&self.name)
        } else {
            self.name.clone()
        }
    }
}

impl MeshFile {
    /// Builds the policies of all targets, and lists them in the clients.
    fn attach_policies(&mut self, selected: &[&str]) -> anyhow::Result<Objects> {
        let mut objects = Objects::new();
        for (target_name, target) in &mut self.targets {
            target.policies.retain(|it| selected.contains(&it.as_str()));
            for name in &target.policies {
                let template = self.policies.get(name).context("unknown policy")?;
                let mut spec = template["spec"].clone();
                for (field, value) in &target.spec {
                    spec[field] = value.clone();
                }
                let kind = template["kind"].as_str().context("a policy has a kind")?;
                let policy = object(kind, &format!("{target_name}-{name}"), &spec);
                let policy: Value = serde_json::from_str(&policy)?;
                for client in &mut self.clients {
                    if client.target == *target_name {
                        client.policies.push((name.clone(), key(&policy)));
                    }
                }
                objects.insert(key(&policy), policy);
            }
        }
        Ok(objects)
    }
}

/// A reader that resolves the conventions which `mesh.yaml` describes.
struct Reader {
    environment: Environment,
    variables: BTreeMap<String, Value>,
}

impl Reader {
    fn read<T: DeserializeOwned>(&mut self, file: &str) -> anyhow::Result<T> {
        let text = std::fs::read_to_string(repository("tests/fixtures/lifecycle").join(file))?;
        let mut value = serde_saphyr::from_str(&text).with_context(|| file.to_owned())?;
        self.resolve(&mut value);
        serde_json::from_value(value).with_context(|| file.to_owned())
    }

    fn resolve(&mut self, value: &mut Value) {
        match value {
            Value::String(text) => {
                if let Some((prefix, name)) = text.split_once('$') {
                    let variable = self.variables.entry(format!("${name}"));
                    let variable = variable.or_insert_with(|| ports::free().port().into());
                    *value = match prefix {
                        "" => variable.clone(),
                        _ => format!("{prefix}{variable}").into(),
                    };
                }
            }
            Value::Array(items) => {
                let here = json!(format!("{:?}", self.environment));
                items.retain(|item| item.get("only").is_none_or(|only| *only == here));
                items.iter_mut().for_each(|item| self.resolve(item));
            }
            Value::Object(fields) => {
                fields.remove("only");
                if let Some(Value::String(key)) = fields.remove("object") {
                    fields.extend(header(&key, fields.get("metadata")));
                }
                fields.values_mut().for_each(|field| self.resolve(field));
            }
            _ => {}
        }
    }
}

/// Returns the `apiVersion`, `kind` and `metadata` of the object with this key.
fn header(key: &str, metadata: Option<&Value>) -> [(String, Value); 3] {
    let (kind, name) = key.split_once(' ').unwrap_or_default();
    let (namespace, name) = name.split_once('/').unwrap_or((NAMESPACE, name));
    let version = match kind {
        "Service" | "Secret" | "Pod" => "v1",
        "Gateway" | "HTTPRoute" | "GRPCRoute" | "ListenerSet" | "ReferenceGrant" => {
            "gateway.networking.k8s.io/v1"
        }
        _ => "maille.dev/v1alpha1",
    };
    let mut metadata = metadata.cloned().unwrap_or_default();
    (metadata["namespace"], metadata["name"]) = (namespace.into(), name.into());
    [
        ("apiVersion".to_owned(), version.into()),
        ("kind".to_owned(), kind.into()),
        ("metadata".to_owned(), metadata),
    ]
}
