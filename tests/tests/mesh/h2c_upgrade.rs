//! Offers to go on in another protocol that nobody takes up, as Java's HTTP client and `curl --http2` make them.

use anyhow::ensure;
use maille_tests::mesh::{Mesh, answers, ask};
use maille_tests::sidecar::Kind;

for_each_kind!(an_offer_that_nobody_takes_up_changes_nothing);

const OFFER: &str = "GET /a connection=upgrade,http2-settings http2-settings=AAMAAABk upgrade=h2c";

async fn an_offer_that_nobody_takes_up_changes_nothing(kinds: [Kind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::of(kinds, "http", &["one"]).await?;
    let listen = mesh.service("web", "one").await?;
    answers(listen).await?;
    let answer = ask(listen, OFFER).await?;
    ensure!(answer.status == 200, "{answer:?}");
    let seen = answer.seen()?;
    ensure!(
        seen.field("path") == "/a" && seen.header("upgrade").is_empty(),
        "{seen:?}"
    );
    Ok(())
}
