//! Wildcard subscriptions in the Envoy dialect, the only one where `*` means every resource. Covers
//! state-of-the-world LDS and CDS, over ADS and separate streams.
//!
//! Envoy sees all namespaces, so these cases have their own controller and run in sequence.

use std::collections::BTreeSet;

use xds_api::node::ENVOY_AGENT;

use super::*;

/// Returns a service's resources of the case's type: its cluster, or a listener for each address.
async fn resources_of(
    fixture: &Fixture,
    case: &Case,
    name: char,
) -> anyhow::Result<BTreeSet<String>> {
    if case.kind == CDS {
        return Ok(case.resources(&name.to_string()).into_iter().collect());
    }
    // Subscribing to the host, as a native sidecar does for DNS, also returns its listeners.
    let host = format!("host/{name}.{}", case.namespace);
    let native = client(NATIVE_AGENT, "resolver");
    let mut stream = fixture
        .open_stream(&native, DELTA[0], LDS, std::slice::from_ref(&host))
        .await?;
    let mut listeners = names(&stream.receive_and_ack().await?);
    ensure!(
        listeners.remove(&host) && !listeners.is_empty(),
        "{host}: {listeners:?}"
    );
    Ok(listeners)
}

/// Returns the resource names in a response.
fn names(response: &ScriptedResponse) -> BTreeSet<String> {
    response.resources.keys().cloned().collect()
}

/// Runs a case in which an Envoy subscribes to a type by wildcard.
async fn check_wildcard(fixture: &Fixture, kind: TypeUrl, variant: Variant) -> anyhow::Result<()> {
    let mut case = Case::open(fixture, (ENVOY_AGENT, "ab"), variant, kind, "").await?;
    let first = case.stream.receive_and_ack().await?;
    for name in ['a', 'b'] {
        let expected = resources_of(fixture, &case, name).await?;
        ensure!(
            expected.is_subset(&names(&first)),
            "{expected:?}: {first:?}"
        );
    }

    case.apply_yaml(&match kind {
        CDS => change(CDS, 'b'),
        _ => service('b', "tcp"),
    })
    .await?;
    let second = case.stream.receive_and_ack().await?;
    ensure!(names(&second) == names(&first), "{second:?}");
    ensure!(second.version != first.version, "{second:?}");
    let changed = |name: &&String| second.resources[*name] != first.resources[*name];
    let changed: BTreeSet<String> = first.resources.keys().filter(changed).cloned().collect();
    let expected = resources_of(fixture, &case, 'b').await?;
    ensure!(
        changed == expected,
        "expected {expected:?}, got {changed:?}"
    );

    case.apply_yaml(&service('c', "http")).await?;
    let third = case.stream.receive_and_ack().await?;
    let new: BTreeSet<String> = names(&third).difference(&names(&first)).cloned().collect();
    let expected = resources_of(fixture, &case, 'c').await?;
    ensure!(new == expected, "expected {expected:?}, got {new:?}");
    ensure!(names(&first).is_subset(&names(&third)), "{third:?}");
    case.expect_quiet().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_wildcard_resends_everything_on_each_change() -> anyhow::Result<()> {
    let fixture = Fixture::start().await?;
    for kind in [CDS, LDS] {
        for variant in SOTW {
            let case = check_wildcard(&fixture, kind, variant).await;
            case.with_context(|| format!("{} {variant:?}", kind.short()))?;
        }
    }
    Ok(())
}
