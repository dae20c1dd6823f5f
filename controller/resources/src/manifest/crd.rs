//! CRD generation: builds `CustomResourceDefinition`s from the schemas that validate manifests.

use serde_json::{Map, Value, json};

use super::schema::{self, Field, Presence, Shape};
use crate::Kind;
use crate::kinds::{ApiGroup, KindRole, StringFormat, mesh_settings::SETTINGS_NAME};

/// Returns the kinds that Maille defines, as opposed to Kubernetes or Gateway API.
pub(crate) fn custom_kinds() -> impl Iterator<Item = Kind> {
    Kind::ALL
        .into_iter()
        .filter(|kind| kind.group() == ApiGroup::Maille)
}

/// A column of `kubectl get`: name, type, path.
type Column = (&'static str, &'static str, &'static str);
/// A CEL validation rule and its error message.
type CelRule = (String, String);

const HEADER: &str = "# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.\n";

/// Generates `charts/maille-crds/templates/<plural>.yaml`.
///
/// # Errors
/// None in practice: every value in a CRD can be serialized as YAML.
pub(crate) fn to_yaml(kind: Kind) -> Result<String, serde_saphyr::ser::Error> {
    Ok(format!(
        "{HEADER}{}",
        serde_saphyr::to_string(&definition(kind))?
    ))
}

/// Generates `charts/maille/templates/_policies.tpl`: Maille's policies, for the RBAC rules.
pub(crate) fn policies_template() -> String {
    let is_policy = |kind: &Kind| kind.is_attached_policy() || kind.role() == KindRole::Policy;
    let define = |name: &str, suffix: &str| {
        let lines = custom_kinds()
            .filter(is_policy)
            .map(|kind| format!("- {}{suffix}\n", kind.plural()));
        format!(
            "{{{{- define \"maille.{name}\" -}}}}\n{}{{{{- end }}}}\n",
            String::from_iter(lines)
        )
    };
    let header = HEADER.trim_start_matches("# ").trim_end();
    format!(
        "{{{{/* {header} */}}}}\n{}{}",
        define("policies", ""),
        define("policyStatuses", "/status")
    )
}

/// Builds the CRD of one kind.
pub(crate) fn definition(kind: Kind) -> Value {
    let (group, version) = kind.api_version().split_once('/').unwrap_or_default();
    let (name, plural) = (kind.name(), kind.plural());
    let scope = if kind.is_cluster_scoped() {
        "Cluster"
    } else {
        "Namespaced"
    };
    let columns = columns(kind).iter().chain(&CONDITIONS);
    let columns =
        columns.map(|(name, kind, path)| json!({"name": name, "type": kind, "jsonPath": path}));
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{plural}.{group}"),
            // Deleting a CRD would delete all of its objects.
            "annotations": {"helm.sh/resource-policy": "keep"},
            "labels": {"app.kubernetes.io/name": "maille-crds", "app.kubernetes.io/part-of": "maille"},
        },
        "spec": {
            "group": group,
            "scope": scope,
            "names": {
                "kind": name,
                "listKind": format!("{name}List"),
                "plural": plural,
                "singular": name.to_lowercase(),
                "categories": ["maille"],
            },
            "versions": [{
                "name": version,
                "served": true,
                "storage": true,
                "subresources": {"status": {}},
                "additionalPrinterColumns": columns.collect::<Vec<_>>(),
                "schema": {"openAPIV3Schema": root_schema(kind)},
            }],
        },
    })
}

const CONDITIONS: [Column; 3] = [
    (
        "Accepted",
        "string",
        ".status.conditions[?(@.type==\"Accepted\")].status",
    ),
    (
        "Live",
        "string",
        ".status.conditions[?(@.type==\"Live\")].status",
    ),
    ("Age", "date", ".metadata.creationTimestamp"),
];

fn columns(kind: Kind) -> &'static [Column] {
    match kind {
        Kind::AuthorizationPolicy => &[
            ("Action", "string", ".spec.action"),
            ("Audit", "boolean", ".spec.audit"),
            ("Target", "string", ".spec.targetRef.name"),
        ],
        Kind::TrafficPolicy => &[("Service", "string", ".spec.targetRef.name")],
        Kind::FaultPolicy => &[
            ("Target", "string", ".spec.targetRef.name"),
            ("Expires", "string", ".spec.expiresAt"),
        ],
        Kind::HttpPolicy => &[("Target", "string", ".spec.targetRef.name")],
        Kind::JwtPolicy => &[
            ("Target", "string", ".spec.targetRef.name"),
            (
                "Keys",
                "string",
                ".status.conditions[?(@.type==\"KeysReady\")].reason",
            ),
        ],
        Kind::ExternalAuthPolicy => &[
            ("Target", "string", ".spec.targetRef.name"),
            ("Authorizer", "string", ".spec.backendRef.name"),
        ],
        Kind::BasicAuthPolicy => &[
            ("Target", "string", ".spec.targetRef.name"),
            ("Secret", "string", ".spec.secretRef.name"),
        ],
        Kind::RateLimitPolicy => &[
            ("Target", "string", ".spec.targetRef.name"),
            ("Scope", "string", ".spec.scope"),
        ],
        Kind::ExternalService => &[("Hosts", "string", ".spec.hosts")],
        Kind::GatewayParameters => &[("Replicas", "integer", ".spec.replicas")],
        Kind::Workload => &[("Addresses", "string", ".spec.addresses")],
        Kind::Peering => &[
            ("Trust Domain", "string", ".spec.trustDomain"),
            (
                "Connected",
                "string",
                ".status.conditions[?(@.type==\"Connected\")].status",
            ),
        ],
        Kind::MeshSettings => &[("mTLS", "string", ".spec.mtls.mode")],
        // These have no CRD of Maille's.
        Kind::Service
        | Kind::HttpRoute
        | Kind::GrpcRoute
        | Kind::TlsRoute
        | Kind::TcpRoute
        | Kind::BackendTlsPolicy
        | Kind::Gateway
        | Kind::ListenerSet
        | Kind::GatewayClass
        | Kind::ReferenceGrant
        | Kind::ServiceExport
        | Kind::ServiceImport
        | Kind::Secret
        | Kind::ConfigMap
        | Kind::Namespace => &[],
    }
}

/// Returns the cross-field rules that the API server can check without the controller.
fn cel_rules(kind: Kind) -> Vec<CelRule> {
    match kind {
        Kind::AuthorizationPolicy => vec![(
            "!(has(self.spec.selector) && has(self.spec.targetRef))".to_owned(),
            "selector and targetRef are mutually exclusive; remove one".to_owned(),
        )],
        Kind::MeshSettings => vec![(
            format!("self.metadata.name == '{SETTINGS_NAME}'"),
            format!("the MeshSettings resource must be named {SETTINGS_NAME}"),
        )],
        _ => Vec::new(),
    }
}

fn root_schema(kind: Kind) -> Value {
    let mut schema = json!({
        "type": "object",
        "description": schema::description(kind),
        "required": ["spec"],
        "properties": {
            "apiVersion": {"type": "string"},
            "kind": {"type": "string"},
            "metadata": {"type": "object"},
            "spec": schema_of(schema::spec(kind)),
            "status": status_schema(),
        },
    });
    add_cel_rules(&mut schema, cel_rules(kind));
    schema
}

fn add_cel_rules(schema: &mut Value, rules: Vec<CelRule>) {
    let rules = rules.into_iter();
    let rules: Vec<Value> = rules
        .map(|(rule, message)| json!({"rule": rule, "message": message}))
        .collect();
    if !rules.is_empty() {
        schema["x-kubernetes-validations"] = rules.into();
    }
}

fn object_schema(fields: &[Field]) -> Value {
    let properties = fields.iter().flat_map(|field| {
        let mut schema = schema_of(&field.shape);
        // The API server silently prunes unknown fields, so the alias must be declared.
        let alias = field.yaml_1_1_alias().map(|name| {
            let mut schema = schema.clone();
            schema["description"] = format!(
                "Alias of `{}`, which YAML 1.1 parsers read as `{name}` when it is not quoted.",
                field.name
            )
            .into();
            (name.to_owned(), schema)
        });
        schema["description"] = description(field).into();
        [(field.name.clone(), schema)].into_iter().chain(alias)
    });
    let required = fields
        .iter()
        .filter(|field| field.presence == Presence::Required);
    let required: Vec<&str> = required.map(|field| &*field.name).collect();
    let mut schema = json!({"type": "object", "properties": properties.collect::<Map<_, _>>()});
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

fn description(field: &Field) -> String {
    match &field.presence {
        Presence::Required => field.doc.clone(),
        Presence::Optional(default) => format!("{} Default: {default}.", field.doc),
    }
}

fn schema_of(shape: &Shape) -> Value {
    match shape {
        Shape::Object(fields) => object_schema(fields),
        Shape::Tagged(fields, variants) => {
            let mut schema = object_schema(fields);
            let rule = |(tag, field): &(String, String)| {
                let rule = format!("(self.type == '{tag}') == has(self.{field})");
                (
                    rule,
                    format!("{field} must be set if and only if type is {tag}"),
                )
            };
            add_cel_rules(&mut schema, variants.iter().map(rule).collect());
            schema
        }
        Shape::List(item, min) => {
            let mut schema = json!({"type": "array", "items": schema_of(item)});
            if *min > 0 {
                schema["minItems"] = (*min).into();
            }
            schema
        }
        Shape::Map(_, values) => {
            json!({"type": "object", "additionalProperties": string_schema(*values)})
        }
        Shape::Text(format) => string_schema(*format),
        Shape::Bool => json!({"type": "boolean"}),
        Shape::Integer(min, max) => {
            let bound = |number: &i128| i64::try_from(*number).unwrap_or(i64::MAX);
            json!({"type": "integer", "minimum": bound(min), "maximum": bound(max)})
        }
        Shape::Enum(words) => json!({"type": "string", "enum": words}),
        Shape::Duration => {
            json!({"type": "string", "pattern": super::duration::PATTERN})
        }
        Shape::PortRef | Shape::RetryOn(_) => json!({"x-kubernetes-int-or-string": true}),
    }
}

/// Approximates a format with a pattern and a length limit. The controller checks the rest.
fn string_schema(format: StringFormat) -> Value {
    let (pattern, max) = match format {
        StringFormat::Label => ("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$", 63),
        StringFormat::PortName => ("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$", 15),
        StringFormat::Subdomain | StringFormat::Hostname => {
            ("^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$", 253)
        }
        StringFormat::Path | StringFormat::PathPattern => ("^(/.*|\\*)$", 4096),
        StringFormat::Method => ("^[-!#$%&'*+.^_`|~0-9A-Z]+$", 64),
        StringFormat::HeaderName => ("^[-!#$%&'*+.^_`|~0-9A-Za-z]+$", 256),
        _ => return json!({"type": "string"}),
    };
    json!({"type": "string", "pattern": pattern, "maxLength": max})
}

fn status_schema() -> Value {
    let text = |doc: &str| json!({"type": "string", "description": doc});
    let condition = json!({
        "type": "object",
        "required": ["type", "status", "reason", "message", "lastTransitionTime"],
        "properties": {
            "type": text("The condition type. `Accepted`: the mesh has accepted the resource as written. `Live`: every proxy has acknowledged it."),
            "status": {"type": "string", "enum": ["True", "False", "Unknown"]},
            "reason": text("A machine-readable reason for the status."),
            "message": text("A description of the problem and how to fix it."),
            "observedGeneration": {"type": "integer", "format": "int64", "description": "The generation of the resource that this condition describes."},
            "lastTransitionTime": {"type": "string", "format": "date-time"},
        },
    });
    json!({
        "type": "object",
        "description": "The observed state of the resource, written by the controller.",
        "properties": {
            "conditions": {
                "type": "array",
                "items": condition,
                "x-kubernetes-list-type": "map",
                "x-kubernetes-list-map-keys": ["type"],
            },
        },
    })
}
