//! Vault signs the mesh's root, and renews it.

use maille_tests::check::Checker;
use maille_tests::company_ca::{CompanyCa, SUBORDINATE};
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_vault_is_reported_and_stops_no_workload() -> anyhow::Result<()> {
    let token = tempfile::NamedTempFile::new()?;
    std::fs::write(&token, "token\n")?;
    let address = format!("http://{}", ports::free());
    let vault = json!({"address": address, "path": "pki/root/sign-intermediate", "tokenFile": token.path()});
    let cluster =
        Cluster::bootstrap_with(1, |config| config["externalCA"] = json!({"vault": vault})).await?;
    Sidecar::start(&cluster, SidecarSpec::client(NAMESPACE, "web")).await?;

    Checker::for_hosts(&cluster)
        .fails("roots-renew", &[&address, "refused"])
        .await?;
    let output = cluster.cli(&["ca", "rotate"]).await?;
    ensure!(
        output.code == Some(1) && output.stderr.contains("refused"),
        "{output:?}"
    );
    let output = cluster.cli(&["ca", "rotate", "--self-signed"]).await?;
    ensure!(
        output.stderr.contains("first remove `externalCA`"),
        "{output:?}"
    );
    wait::until("the metric reports it", STATUS_TIMEOUT, async || {
        let metrics = send_line(cluster.controllers[0].address("health"), "GET /metrics").await?;
        ensure!(format!("{metrics:?}").contains("maille_controller_root_renewal_failing 1"));
        ensure!(format!("{metrics:?}").contains("maille_controller_root_renewal_seconds "));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn controllers_that_disagree_about_the_external_ca_are_reported() -> anyhow::Result<()> {
    let vault = json!({"address": format!("http://{}", ports::free()), "path": "pki/root/sign-intermediate", "tokenFile": "/dev/null"});
    let is_first = AtomicBool::new(true);
    let configure = |config: &mut serde_json::Value| {
        if is_first.swap(false, Ordering::Relaxed) {
            config["externalCA"] = json!({"vault": vault});
        }
    };
    let cluster = Cluster::bootstrap_with(3, configure).await?;
    let checker = Checker::for_hosts(&cluster);
    checker
        .fails("roots-renew", &["different `externalCA`"])
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_secret_id_is_reported_although_no_renewal_is_due() -> anyhow::Result<()> {
    let ca = CompanyCa::create().await?;
    let login = json!({"roleId": "maille", "secretIdFile": ca.path("secret-id")});
    let vault = json!({"address": format!("http://{}", ports::free()), "path": "pki/root/sign-intermediate", "appRole": login});
    let cluster =
        Cluster::bootstrap_with(3, |config| config["externalCA"] = json!({"vault": vault})).await?;
    let checker = Checker::for_hosts(&cluster);
    checker.fails("roots-renew", &["did not sign"]).await?;
    let request = cluster.cli(&["ca", "request"]).await?.stdout;
    let chain = ca.sign(&request, 365, SUBORDINATE).await?;
    cluster
        .cli(&["ca", "import", &chain.to_string_lossy()])
        .await?;
    for controller in &cluster.controllers {
        let name = format!("controller {} cannot use Vault", controller.name);
        checker
            .fails("roots-renew", &[&name, "cannot read", "secret-id"])
            .await?;
        ensure!(controller.gauge("root_renewal_failing").await? == 1);
    }
    std::fs::write(ca.path("secret-id"), "secret")?;
    checker.fails("roots-renew", &["refused"]).await.map(drop)
}

/// Needs Vault, from conda-forge.
mod full_tier {
    use maille_tests::vault::{SIGNING_PATH, Vault};

    use super::*;

    /// Returns the controllers' settings for an AppRole whose tokens expire quickly.
    async fn create_app_role(vault: &Vault) -> anyhow::Result<serde_json::Value> {
        const ROLE: &str = "auth/approle/role/maille";
        vault.run("auth enable approle").await?;
        vault
            .run(&format!(
                "write {ROLE} role_id=maille token_policies=maille token_ttl=10s"
            ))
            .await?;
        let secret = vault
            .run(&format!("write -f -field=secret_id {ROLE}/secret-id"))
            .await?;
        std::fs::write(vault.ca.path("secret-id"), secret + "\r\n")?;
        Ok(json!({
            "address": vault.address,
            "path": SIGNING_PATH,
            "caFile": vault.ca.path("vault-ca.pem"),
            "appRole": {"roleId": "maille", "secretIdFile": vault.ca.path("secret-id")},
        }))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_reissued_root_signs_and_each_later_loss_of_access_is_reported() -> anyhow::Result<()>
    {
        let vault = Vault::start(([127, 0, 0, 2], ports::free().port()).into()).await?;
        for command in [
            "write pki/root/generate/internal common_name=Corp ttl=1s key_name=key key_type=ec",
            "write pki/root/generate/existing common_name=Corp ttl=87000h key_ref=key issuer_name=new",
            "write pki/config/issuers default=new",
        ] {
            vault.run(command).await?;
        }
        vault.allow_signing().await?;
        let subject = "/DC=com/DC=corp/OU=IT/OU=PKI/CN=Mesh CA";
        let external = json!({"vault": create_app_role(&vault).await?, "subject": subject});
        let cluster =
            Cluster::bootstrap_with(1, |config| config["externalCA"] = external.clone()).await?;
        let root = wait::until("Vault signs", STATUS_TIMEOUT, async || {
            let status = rotation(&cluster).await?;
            let mut roots = status.active.into_iter().chain(status.other);
            roots
                .find(|it| it.external_chain.len() == 2)
                .with_context(|| format!("{:?}", status.external_ca))
        });
        let root = root.await?;
        ensure!(
            subject.split('/').all(|it| root.subject.contains(it)),
            "{}",
            root.subject
        );

        let (checker, file) = (Checker::for_hosts(&cluster), vault.ca.path("secret-id"));
        checker.passes("roots-renew").await?;
        std::fs::write(&file, "wrong")?;
        checker.fails("roots-renew", &["secret ID"]).await?;
        // A new secret ID causes a check at once.
        let replace_secret = async || {
            let create = "write -f -field=secret_id auth/approle/role/maille/secret-id";
            anyhow::Ok(std::fs::write(&file, vault.run(create).await?)?)
        };
        vault
            .run("write auth/approle/role/maille token_no_default_policy=true")
            .await?;
        replace_secret().await?;
        checker.passes("roots-renew").await?;
        vault.run("secrets disable pki").await?;
        replace_secret().await?;
        checker.fails("roots-renew", &[SIGNING_PATH, "404"]).await?;
        vault.run("policy delete maille").await?;
        replace_secret().await?;
        checker
            .fails("roots-renew", &[SIGNING_PATH, "permission denied"])
            .await?;
        vault.run("operator seal").await?;
        checker
            .fails("roots-renew", &["Vault is sealed"])
            .await
            .map(drop)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_running_mesh_moves_under_vault_and_renews_without_a_failed_request()
    -> anyhow::Result<()> {
        // Vault also binds the next port, which another test may get, so each has its own address.
        let vault = Vault::start(([127, 0, 0, 3], ports::free().port()).into()).await?;
        let section = create_app_role(&vault).await?;
        // Each root is due two minutes after it was signed.
        let external = json!({"vault": section, "lifetime": "30d", "renewBefore": "719h58m"});
        let mut cluster = Cluster::bootstrap_with(3, |config| {
            config["leafLifetime"] = json!(LEAF_LIFETIME);
            config["externalCA"] = external.clone();
        })
        .await?;
        let traffic = MixedTraffic::start(&cluster).await?;
        let generated = rotation(&cluster).await?.active.context("no root")?;
        let checker = Checker::for_hosts(&cluster);
        checker
            .fails("roots-renew", &[SIGNING_PATH, "permission denied"])
            .await?;

        vault.allow_signing().await?;
        let first = wait_for_next_root(&cluster, &generated, false).await?;
        checker.passes("roots-renew").await?;
        checker.passes("roots-valid").await?;
        let leader = cluster.ready().await?;
        cluster.kill(leader).await?;
        wait_for_next_root(&cluster, &generated, true).await?;
        vault.ca.verify(&traffic.workload_chain()?).await?;

        wait_for_next_root(&cluster, &first, true).await?;
        vault.ca.verify(&traffic.workload_chain()?).await?;
        traffic.finish().await
    }
}
