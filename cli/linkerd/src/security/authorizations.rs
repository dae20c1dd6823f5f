//! ServerAuthorizations, AuthorizationPolicies and their authentications.
//!
//! These only grant access. A refused one grants nothing, so its Server denies its clients.

use std::collections::BTreeMap;

use cli_core::util::candidate_index::CandidateIndex;
use serde::Deserialize;
use serde_json::json;

use super::call_set::CallSet;
use super::clients::{self, convert_identities, in_both, spiffe_pattern, with_identities};
use super::context::PolicyContext;
use super::schema::{SourceNetwork, SourceRef, parse_spec};
use super::selector::SourceSelector;
use crate::source::{GATEWAY_GROUP, POLICY_GROUP, SourceId, SourceObject};
use crate::workload::label_pairs;

const MESH_TLS: &str = "MeshTLSAuthentication";
const NETWORK: &str = "NetworkAuthentication";
const TARGET_KINDS: [(&str, &str); 4] = [
    (POLICY_GROUP, "Server"),
    (POLICY_GROUP, "HTTPRoute"),
    (GATEWAY_GROUP, "HTTPRoute"),
    (GATEWAY_GROUP, "GRPCRoute"),
];

/// The clients that each Server, route or authentication admits.
pub(super) type Grants<'a> = BTreeMap<&'a SourceId, Vec<CallSet>>;
/// The targets of an authorization, and its clients.
type Grant<'a> = (Vec<&'a SourceObject>, Vec<CallSet>);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LinkerdPolicySpec {
    target_ref: SourceRef,
    required_authentication_refs: Vec<SourceRef>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct MeshTlsSpec {
    identities: Vec<String>,
    identity_refs: Vec<SourceRef>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NetworksSpec {
    networks: Vec<SourceNetwork>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ServerAuthorizationSpec {
    server: ServerSelection,
    client: AuthorizedClient,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum ServerSelection {
    Name(String),
    Selector(SourceSelector),
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AuthorizedClient {
    networks: Vec<SourceNetwork>,
    unauthenticated: bool,
    #[serde(rename = "meshTLS")]
    mesh_tls: MeshTlsClient,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct MeshTlsClient {
    #[serde(rename = "unauthenticatedTLS")]
    unauthenticated_tls: bool,
    identities: Vec<String>,
    service_accounts: Vec<AccountRef>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AccountRef {
    name: String,
    namespace: Option<String>,
}

/// Returns the clients that are authorized for each Server and route.
pub(super) fn read<'a>(context: &mut PolicyContext<'a>) -> Grants<'a> {
    let input = context.input;
    let (mut authentications, mut grants) = (Grants::new(), Grants::new());
    for object in input
        .of_kind(POLICY_GROUP, MESH_TLS)
        .chain(input.of_kind(POLICY_GROUP, NETWORK))
    {
        context.migration.list(&object.id);
        match read_authentication(context, object) {
            Ok(clients) => authentications
                .entry(&object.id)
                .or_default()
                .extend(clients),
            Err(error) => context.migration.refuse(
                &object.id,
                "spec",
                format!("it admits no client: {error}"),
            ),
        }
    }
    let mut servers = CandidateIndex::default();
    for server in input.of_kind(POLICY_GROUP, "Server") {
        let labels = label_pairs(&server.manifest["metadata"]["labels"]);
        servers.insert(server.namespace(), labels, server);
    }
    for object in input.objects().filter(|it| it.id.group == POLICY_GROUP) {
        let grant = match object.id.kind.as_str() {
            "AuthorizationPolicy" | "ServerAuthorization" if context.skip_if_temporary(object) => {
                continue;
            }
            "AuthorizationPolicy" => read_policy(context, object, &authentications),
            "ServerAuthorization" => read_server_authorization(context, object, &servers),
            _ => continue,
        };
        context.migration.list(&object.id);
        match grant {
            Ok((targets, _)) if targets.is_empty() => {
                context.report_missing(
                    &object.id,
                    "spec",
                    "the Server or route that it authorizes",
                );
            }
            Ok((targets, clients)) => {
                for target in targets {
                    grants
                        .entry(&target.id)
                        .or_default()
                        .extend(clients.clone());
                }
            }
            Err(error) => refuse(context, object, &error),
        }
    }
    grants
}

fn refuse(context: &mut PolicyContext<'_>, object: &SourceObject, error: &str) {
    let input = context.input;
    let mut servers = input.in_namespace(POLICY_GROUP, "Server", object.namespace());
    if servers.next().is_none() {
        deny_namespace(context, object, error);
    } else {
        context
            .migration
            .refuse(&object.id, "spec", format!("it admits no client: {error}"));
    }
}

/// Refuses an object whose Server is unknown.
pub(super) fn deny_namespace(context: &mut PolicyContext<'_>, object: &SourceObject, error: &str) {
    if context.skip_if_part_of_linkerd(object) {
        return;
    }
    if context.input.is_complete {
        let message = format!("it has no Server, and so no effect: {error}");
        return context.migration.refuse(&object.id, "spec", message);
    }
    let message = format!("its Server is unknown, so the whole namespace is denied: {error}");
    context.migration.refuse(&object.id, "spec", message);
    context.deny_all(&object.id, "linkerd-refused", &json!({}));
}

fn read_authentication(
    context: &mut PolicyContext<'_>,
    object: &SourceObject,
) -> Result<Vec<CallSet>, String> {
    if object.id.kind == NETWORK {
        return Ok(clients::in_networks(
            &parse_spec::<NetworksSpec>(object)?.networks,
        ));
    }
    let spec: MeshTlsSpec = parse_spec(object)?;
    let mut patterns = convert_identities(context, &object.id, &spec.identities);
    for client in &spec.identity_refs {
        patterns.push(if client.is("", "ServiceAccount") {
            spiffe_pattern(context, client.namespace_or(object), Some(&client.name))?
        } else if client.is("", "Namespace") {
            spiffe_pattern(context, &client.name, None)?
        } else {
            return Err(client.unsupported());
        });
    }
    Ok(with_identities(&patterns))
}

fn read_policy<'a>(
    context: &mut PolicyContext<'a>,
    object: &SourceObject,
    authentications: &Grants<'_>,
) -> Result<Grant<'a>, String> {
    let spec: LinkerdPolicySpec = parse_spec(object)?;
    let (target, required) = (&spec.target_ref, &spec.required_authentication_refs);
    // A policy for a namespace does not reach the ports that have no Server.
    let targets = if target.is("", "Namespace") && target.name == object.namespace() {
        let input = context.input;
        Vec::from_iter(input.in_namespace(POLICY_GROUP, "Server", object.namespace()))
    } else if let Some((group, kind)) = TARGET_KINDS.iter().find(|it| target.is(it.0, it.1))
        && target.namespace_or(object) == object.namespace()
    {
        Vec::from_iter(
            context
                .input
                .get(group, kind, object.namespace(), &target.name),
        )
    } else {
        return Err(target.unsupported());
    };
    let networks = required
        .iter()
        .filter(|it| it.is(POLICY_GROUP, NETWORK))
        .count();
    if networks > 1 || required.len() - networks > 1 {
        let message = "Linkerd ignores a policy that requires two identities or two networks; \
            write one policy for each";
        return Err(message.to_owned());
    }
    let mut clients = clients::anyone();
    for reference in required {
        let (namespace, name) = (reference.namespace_or(object), &reference.name);
        let kind = [MESH_TLS, NETWORK]
            .into_iter()
            .find(|it| reference.is(POLICY_GROUP, it));
        let admitted = if let Some(kind) = kind {
            let title = format!("the {kind} {namespace}/{name}");
            let Some(found) = context.input.get(POLICY_GROUP, kind, namespace, name) else {
                context.report_missing(&object.id, "requiredAuthenticationRefs", &title);
                return Ok((targets, Vec::new()));
            };
            let admitted = authentications.get(&found.id).cloned();
            admitted.ok_or_else(|| format!("{title} is refused; correct that"))?
        } else if reference.is("", "ServiceAccount") {
            with_identities(&[spiffe_pattern(context, namespace, Some(name))?])
        } else {
            return Err(reference.unsupported());
        };
        clients = in_both(&clients, &admitted);
    }
    Ok((targets, clients))
}

fn read_server_authorization<'a>(
    context: &mut PolicyContext<'a>,
    object: &SourceObject,
    servers: &CandidateIndex<&'a SourceObject>,
) -> Result<Grant<'a>, String> {
    let ServerAuthorizationSpec { server, client } = parse_spec(object)?;
    let namespace = object.namespace();
    let targets = match server {
        ServerSelection::Name(name) => {
            Vec::from_iter(context.input.get(POLICY_GROUP, "Server", namespace, &name))
        }
        ServerSelection::Selector(selector) => {
            selector.validate()?;
            let candidates = servers.selected_by(namespace, selector.required_labels());
            let is_selected =
                |server: &&SourceObject| selector.matches(&server.manifest["metadata"]["labels"]);
            Vec::from_iter(candidates.into_iter().copied().filter(is_selected))
        }
    };
    let tls = &client.mesh_tls;
    let identities = if client.unauthenticated {
        clients::anyone()
    } else if tls.unauthenticated_tls {
        let message = "clients need an identity, because Maille has no mesh TLS without one";
        context
            .migration
            .differ(&object.id, "unauthenticatedTLS", message);
        clients::authenticated()
    } else if tls.identities.is_empty() && tls.service_accounts.is_empty() {
        return Err("set `unauthenticated`, or list clients in `meshTLS`".to_owned());
    } else {
        let mut patterns = convert_identities(context, &object.id, &tls.identities);
        for account in &tls.service_accounts {
            let namespace = account.namespace.as_deref().unwrap_or(object.namespace());
            patterns.push(spiffe_pattern(context, namespace, Some(&account.name))?);
        }
        with_identities(&patterns)
    };
    // Unlike an AuthorizationPolicy, this kind is limited to the cluster's networks by default.
    let networks = if client.networks.is_empty() {
        clients::in_cluster(context)?
    } else {
        clients::in_networks(&client.networks)
    };
    Ok((targets, in_both(&identities, &networks)))
}
