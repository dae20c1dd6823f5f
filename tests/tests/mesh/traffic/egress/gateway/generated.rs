//! Generated admissions and policies of an egress gateway. The proxies, `maille why` and a model of
//! the guide must agree on every call, and Envoy must fail closed.

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::mesh::{Mesh, NAMESPACE};
use maille_tests::sidecar::SidecarKind;
use maille_tests::tier::short_or_full;
use maille_tests::{dns, wait};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::super::{RESOLVER, TIMEOUT, redirect_client, set_up_network};
use super::{EXIT, PRIMARY, REPLICA, curl, gateway, policy, service, start_gateway, start_servers};
use crate::shared_host::run_in_netns;

const HOSTS: [&str; 2] = ["db.test", "api.test"];
/// The scheme for curl, the one for `maille why`, the port and the path.
const TARGETS: [(&str, &str, u16, &str); 4] = [
    ("http", "http", 80, "/"),
    ("http", "http", 80, "/admin"),
    ("https", "tls", 443, ""),
    ("http", "tcp", 5432, ""),
];

#[derive(Debug)]
struct Case {
    /// The namespace of the ExternalService.
    owner: &'static str,
    namespaces: Value,
    is_admitted: bool,
    allow: Vec<Value>,
    deny: Vec<Value>,
}

impl Case {
    fn generate(seed: u64, identity: &str) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let named = |operator: &str, name: &str| {
            let key = "kubernetes.io/metadata.name";
            let requirement = json!({"key": key, "operator": operator, "values": [name]});
            json!({"from": "Selector", "selector": {"matchExpressions": [requirement]}})
        };
        let admissions = [
            (json!({"from": "All"}), true),
            (json!({"from": "All"}), true),
            (named("In", NAMESPACE), true),
            (named("NotIn", "bank"), true),
            (named("In", "bank"), false),
            (named("NotIn", NAMESPACE), false),
        ];
        let sources = [
            json!({"identities": [identity]}),
            json!({"namespaces": [NAMESPACE]}),
            json!({"namespaces": ["bank"]}),
        ];
        let operations = [
            json!({"hosts": [HOSTS[0]]}),
            json!({"notHosts": [HOSTS[0]]}),
            json!({"hosts": [HOSTS[1]], "ports": [443]}),
            json!({"ports": [80, 5432]}),
            json!({"paths": ["/admin"]}),
        ];
        let [allow, deny] = [2, 1].map(|most| {
            Vec::from_iter((0..random.random_range(0..=most)).map(
                |_| json!({"from": [sources.choose(random)], "to": [operations.choose(random)]}),
            ))
        });
        let (namespaces, is_admitted) = admissions.choose(random).unwrap().clone();
        Self {
            owner: [NAMESPACE, "maille-system"].choose(random).unwrap(),
            namespaces,
            is_admitted,
            allow,
            deny,
        }
    }

    fn objects(&self) -> String {
        let mut objects = vec![service(self.owner, &HOSTS)];
        for (action, rules) in [("Allow", &self.allow), ("Deny", &self.deny)] {
            if !rules.is_empty() {
                objects.push(policy(&action.to_lowercase(), action, &json!(rules)));
            }
        }
        objects.join("\n---\n")
    }

    /// The model. A connection has no path, so a rule with paths denies it, and does not allow it.
    fn allows(&self, host: &str, port: u16, path: &str) -> bool {
        let matches = |rule: &Value, is_deny: bool| {
            let has = |list: &Value, value: Value| Some(list.as_array()?.contains(&value));
            let to = &rule["to"][0];
            let has_path = has(&to["paths"], json!(path));
            has(&rule["from"][0]["namespaces"], json!(NAMESPACE)) != Some(false)
                && has(&to["hosts"], json!(host)) != Some(false)
                && has(&to["notHosts"], json!(host)) != Some(true)
                && has(&to["ports"], json!(port)) != Some(false)
                && has_path.is_none_or(|it| if path.is_empty() { is_deny } else { it })
        };
        self.is_admitted
            && !self.deny.iter().any(|rule| matches(rule, true))
            && (self.allow.is_empty() || self.allow.iter().any(|rule| matches(rule, false)))
    }
}

#[test]
fn the_sidecar_why_and_the_model_agree() {
    run_in_netns(compare(SidecarKind::Native, short_or_full(16, 200)));
}

#[test]
fn envoy_fails_closed_as_apply_and_why_say() {
    // The namespace has no network from which to install Envoy.
    let _envoy = Binaries::get().envoy();
    run_in_netns(compare(SidecarKind::Envoy, short_or_full(2, 20)));
}

async fn compare(kind: SidecarKind, cases: u64) -> anyhow::Result<()> {
    set_up_network().await?;
    let records = [(HOSTS[0], PRIMARY), (HOSTS[1], REPLICA)];
    dns::serve((RESOLVER, 53).into(), &records).await?;
    let servers = [start_servers(PRIMARY).await?, start_servers(REPLICA).await?];
    let received = || {
        servers
            .iter()
            .flatten()
            .map(Application::requests)
            .sum::<u64>()
    };
    let mesh = Mesh::start_with_kinds([kind; 2], "http", &[]).await?;
    redirect_client(&mesh).await?;
    mesh.cluster.apply(&gateway(&json!({}))).await?;
    let _proxy = start_gateway(&mesh, EXIT).await?;
    let is_native = kind == SidecarKind::Native;

    for seed in 0..cases {
        let case = Case::generate(seed, &mesh.caller.identity());
        let objects = case.objects();
        let all = format!("{}\n---\n{objects}", gateway(&case.namespaces));
        let output = mesh
            .cluster
            .cli_with_file(&["apply", "--wait"], &all)
            .await?;
        let is_warned = output.stderr.contains("cannot use an egress gateway");
        ensure!(
            output.code == Some(0) && is_warned != is_native,
            "{output:?}"
        );
        for (host, address) in records {
            for (scheme, predicted, port, path) in TARGETS {
                let is_served = is_native && case.allows(host, port, path);
                let call = format!("{scheme}://{host}:{port}{path} --connect-to ::{address}:");
                let observe = async || {
                    let before = received();
                    let response = curl(&call).await?;
                    let seen = (response.ends_with("200"), received() - before);
                    ensure!(seen == (is_served, is_served.into()), "{call}: {response}");
                    Ok(())
                };
                // Envoy ACKs a listener before its workers use it.
                let observed = if is_native {
                    observe().await
                } else {
                    wait::until("Envoy has the listener", TIMEOUT, observe).await
                };
                observed.with_context(|| format!("seed {seed}: {case:?}"))?;

                let url = format!("{predicted}://{host}:{port}{path}");
                let why = [
                    "why", "-n", NAMESPACE, "--from", "caller", "-o", "json", &url,
                ];
                let output = mesh.cluster.cli(&why).await?;
                let explanation: Value = serde_json::from_str(&output.stdout)?;
                let expected = match (is_native, is_served) {
                    (true, true) => "allow",
                    (true, false) => "deny",
                    (false, _) => "fail",
                };
                ensure!(
                    explanation["result"] == expected,
                    "seed {seed}: {url}: {output:?}"
                );
            }
        }
        let output = mesh.cluster.cli_with_file(&["delete"], &objects).await?;
        ensure!(output.code == Some(0), "{output:?}");
    }
    Ok(())
}
