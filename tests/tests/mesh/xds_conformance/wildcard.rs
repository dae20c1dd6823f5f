//! Everything of a type, in the one dialect in which `*` means that: an Envoy's. Listeners and clusters, with all types on one stream and on
//! a stream of their own; with the state of the world every response is whole.
//!
//! An Envoy sees all namespaces: these cases have a controller of their own, and one follows the other.

use std::collections::BTreeSet;

use xds_api::node::ENVOY_AGENT;

use super::*;

/// What a service has of the case's type: its cluster, or a listener at each of its addresses.
async fn of_service(site: &Site, case: &Case, name: char) -> anyhow::Result<BTreeSet<String>> {
    if case.kind == CDS {
        return Ok(case.resources(&name.to_string()).into_iter().collect());
    }
    // Who asks for the host, as a native sidecar does for its DNS, is sent the listeners behind it.
    let host = format!("host/{name}.{}", case.namespace);
    let native = client(NATIVE_AGENT, "resolver");
    let mut talk = site
        .talk(&native, DELTA[0], LDS, std::slice::from_ref(&host))
        .await?;
    let mut all = names(&talk.take().await?);
    ensure!(all.remove(&host) && !all.is_empty(), "{host}: {all:?}");
    Ok(all)
}

/// The names of a response.
fn names(heard: &Heard) -> BTreeSet<String> {
    heard.resources.keys().cloned().collect()
}

/// Plays a case of an Envoy that asks for everything of a type.
async fn everything(site: &Site, kind: TypeUrl, way: Way) -> anyhow::Result<()> {
    let mut case = Case::open(site, (ENVOY_AGENT, "ab"), way, kind, "").await?;
    let first = case.talk.take().await?;
    for one in ['a', 'b'] {
        let own = of_service(site, &case, one).await?;
        ensure!(own.is_subset(&names(&first)), "{own:?}: {first:?}");
    }

    case.put(&match kind {
        CDS => change(CDS, 'b'),
        _ => service('b', "tcp"),
    })
    .await?;
    let second = case.talk.take().await?;
    ensure!(names(&second) == names(&first), "{second:?}");
    ensure!(second.version != first.version, "{second:?}");
    let changed = |name: &&String| second.resources[*name] != first.resources[*name];
    let changed: BTreeSet<String> = first.resources.keys().filter(changed).cloned().collect();
    let own = of_service(site, &case, 'b').await?;
    ensure!(changed == own, "{changed:?}, not {own:?}");

    case.put(&service('c', "http")).await?;
    let third = case.talk.take().await?;
    let new: BTreeSet<String> = names(&third).difference(&names(&first)).cloned().collect();
    let own = of_service(site, &case, 'c').await?;
    ensure!(new == own, "{new:?}, not {own:?}");
    ensure!(names(&first).is_subset(&names(&third)), "{third:?}");
    case.quiet().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_envoys_wildcard_brings_all_and_every_change_brings_all_again() -> anyhow::Result<()> {
    let site = Site::found().await?;
    for kind in [CDS, LDS] {
        for way in STATE {
            let case = everything(&site, kind, way).await;
            case.with_context(|| format!("{} {way:?}", kind.short()))?;
        }
    }
    Ok(())
}
