//! Everything of a type, in the one dialect in which `*` means that: an Envoy's. Listeners and clusters, with all types on one stream and on
//! a stream of their own; with the state of the world every response is whole.
//!
//! An Envoy sees all namespaces: these cases have a controller of their own, and one follows the other.

use std::collections::BTreeSet;

use xds_api::node::ENVOY_AGENT;

use super::*;

/// What a service has of the case's type: its cluster, or a listener at each of its addresses.
async fn resources_of(
    fixture: &Fixture,
    case: &Case,
    name: char,
) -> anyhow::Result<BTreeSet<String>> {
    if case.kind == CDS {
        return Ok(case.resources(&name.to_string()).into_iter().collect());
    }
    // Who asks for the host, as a native sidecar does for its DNS, is sent the listeners behind it.
    let host = format!("host/{name}.{}", case.namespace);
    let native = client(NATIVE_AGENT, "resolver");
    let mut stream = fixture
        .open_stream(&native, DELTA[0], LDS, std::slice::from_ref(&host))
        .await?;
    let mut listeners = names(&stream.take().await?);
    ensure!(
        listeners.remove(&host) && !listeners.is_empty(),
        "{host}: {listeners:?}"
    );
    Ok(listeners)
}

/// The names of a response.
fn names(response: &Heard) -> BTreeSet<String> {
    response.resources.keys().cloned().collect()
}

/// Plays a case of an Envoy that asks for everything of a type.
async fn check_wildcard(fixture: &Fixture, kind: TypeUrl, variant: Variant) -> anyhow::Result<()> {
    let mut case = Case::open(fixture, (ENVOY_AGENT, "ab"), variant, kind, "").await?;
    let first = case.stream.take().await?;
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
    let second = case.stream.take().await?;
    ensure!(names(&second) == names(&first), "{second:?}");
    ensure!(second.version != first.version, "{second:?}");
    let changed = |name: &&String| second.resources[*name] != first.resources[*name];
    let changed: BTreeSet<String> = first.resources.keys().filter(changed).cloned().collect();
    let expected = resources_of(fixture, &case, 'b').await?;
    ensure!(changed == expected, "{changed:?}, not {expected:?}");

    case.apply_yaml(&service('c', "http")).await?;
    let third = case.stream.take().await?;
    let new: BTreeSet<String> = names(&third).difference(&names(&first)).cloned().collect();
    let expected = resources_of(fixture, &case, 'c').await?;
    ensure!(new == expected, "{new:?}, not {expected:?}");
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
