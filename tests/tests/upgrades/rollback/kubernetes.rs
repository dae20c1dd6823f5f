//! On Kubernetes, with the CLI of each version and its default image tag.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, repository};
use maille_tests::gateway::{
    EdgeClient, GATEWAY, TestAuthority, gateway_spec, http_route, https_listener, prefix_rule,
};
use maille_tests::kubernetes::{Crds, Kubernetes, server};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::{process, subset, wait};
use serde_json::{Value, json};

use super::{Installation, RELEASE, SECRET, rehearse};
use crate::unknown_level_message;

const SYSTEM: &str = "maille-system";
const INSTALL: &str = "install --set=trustDomain=mesh.test,image.registry=localhost,\
    image.pullPolicy=Never,storage.class=-,resources.requests.cpu=10m,gateways.enabled=true";
const ROLL_BACK: &str = "upgrade --force --no-crds";
/// For three controllers to be replaced in sequence, on a busy machine.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(300);

struct Installed<'a> {
    cluster: &'a Kubernetes,
    /// The image tag of the release.
    old_tag: String,
    /// The image tag of the binaries under test.
    new_tag: String,
}

#[test]
fn an_upgrade_is_rolled_back_and_finalized_without_loss() -> anyhow::Result<()> {
    let (old, new) = (&Binaries::released(RELEASE), Binaries::get());
    Kubernetes::exclusive(async |cluster| {
        let (old_tag, new_tag, ()) = tokio::try_join!(
            load_images(cluster, RELEASE.source(""), old),
            load_images(cluster, repository(""), new),
            cluster.install_crds(Crds::GatewayApi),
        )?;
        ensure!(
            old_tag != new_tag,
            "an upgrade would keep the images {old_tag}"
        );
        let mut mesh = Installed {
            cluster,
            old_tag,
            new_tag,
        };
        let authority = TestAuthority::new("public root")?;
        let address = mesh.install(&authority).await?;
        let client = EdgeClient::https(address, authority.client_config(None)?);
        let reply = client.await_status("GET /", 200).await?.body;
        ensure!(reply.contains("spiffe://mesh.test/"), "no mTLS: {reply}");
        rehearse(&mut mesh, &authority, &client).await.map(drop)
    })
}

/// Builds images with the script of a source tree, loads them, and returns their default tag.
pub(crate) async fn load_images(
    cluster: &Kubernetes,
    source: PathBuf,
    binaries: &Binaries,
) -> anyhow::Result<String> {
    let run = async |program: &Path, arguments: &[&Path]| {
        let output = process::run(program, arguments, ROLLOUT_TIMEOUT).await?;
        ensure!(output.code == Some(0), "{}: {output:?}", program.display());
        Ok(output.stdout)
    };
    let work = tempfile::tempdir_in(cluster.directory())?;
    for binary in binaries.all() {
        let copy = work
            .path()
            .join(binary.file_name().context("a binary has a name")?);
        run(Path::new("strip"), &[Path::new("-o"), &copy, &binary]).await?;
    }
    // Collecting the licences may need the network, from which the cluster is isolated.
    std::fs::write(work.path().join("copyright"), "")?;
    let arguments = [
        work.path(),
        &work.path().join("images"),
        Path::new("localhost"),
    ];
    for archive in run(&source.join("cli/packaging/images"), &arguments)
        .await?
        .lines()
    {
        cluster.load_image(Path::new(archive)).await?;
    }
    let version = run(&binaries.proxy(), &[Path::new("--version")]).await?;
    let tag = version.split_whitespace().nth(1);
    Ok(tag.context("the proxy printed no version")?.to_owned())
}

impl Installed<'_> {
    /// Installs the release, a gateway and two meshed servers. Returns the gateway's address.
    async fn install(&self, authority: &TestAuthority) -> anyhow::Result<SocketAddr> {
        let (cluster, old) = (self.cluster, &Binaries::released(RELEASE));
        let claims = [0, 1, 2].map(|number| format!("data-maille-controller-{number}"));
        cluster
            .create_volumes(SYSTEM, &claims.each_ref().map(String::as_str))
            .await?;
        cluster.apply(&self.maille(old, INSTALL).await?).await?;
        self.maille(old, "check").await?;

        let metadata = json!({"name": NAMESPACE, "labels": {"maille.dev/inject": "enabled"}});
        let spec = gateway_spec(&[https_listener("https", 443, &[SECRET])]);
        for manifest in [
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}).to_string(),
            authority.issue(HOST)?.secret(NAMESPACE, SECRET),
            object("Gateway", GATEWAY, &spec),
            http_route("web", &[prefix_rule("/", "api")]),
        ] {
            cluster.apply(&manifest).await?;
        }
        let mut api = server("api", 2);
        let container = &mut api[1]["spec"]["template"]["spec"]["containers"][0];
        container["image"] = json!(format!("localhost/maille-controller:{}", self.old_tag));
        // The demo application exits at once on SIGTERM, and would drop the requests in flight.
        container["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 5}}});
        cluster.apply_in(NAMESPACE, api).await?;
        self.await_pods(NAMESPACE, "maille-proxy", &self.old_tag, 3)
            .await?;

        let address = format!(
            "-n {NAMESPACE} get gateway {GATEWAY} -ojsonpath={{.status.addresses[0].value}}"
        );
        wait::until_slow("the Gateway has an address", ROLLOUT_TIMEOUT, async || {
            anyhow::Ok(SocketAddr::new(self.kubectl(&address).await?.parse()?, 443))
        })
        .await
    }

    async fn kubectl(&self, line: &str) -> anyhow::Result<String> {
        self.cluster
            .kubectl(&line.split(' ').collect::<Vec<_>>())
            .await
    }

    /// Applies the output of a command. The controllers then roll the gateway's pod, and the user
    /// restarts the workloads.
    async fn switch(&self, cli: &Binaries, line: &str, tag: &str) -> anyhow::Result<()> {
        self.cluster.apply(&self.maille(cli, line).await?).await?;
        self.await_pods(SYSTEM, "maille-controller", tag, 3).await?;
        self.maille(cli, "check").await?;
        self.kubectl(&format!("-n {NAMESPACE} rollout restart deployment/api"))
            .await?;
        self.await_pods(NAMESPACE, "maille-proxy", tag, 3).await?;
        self.maille(cli, "check --proxy").await.map(drop)
    }

    /// Waits until a namespace has exactly `count` pods, which are all ready and run this image.
    async fn await_pods(
        &self,
        namespace: &str,
        image: &str,
        tag: &str,
        count: usize,
    ) -> anyhow::Result<()> {
        let image = format!("localhost/{image}:{tag}");
        let list =
            format!("-n {namespace} get pods --field-selector=status.phase!=Succeeded -ojson");
        let condition = format!("{count} pods run {image}");
        wait::until_slow(&condition, ROLLOUT_TIMEOUT, async || {
            let list: Value = serde_json::from_str(&self.kubectl(&list).await?)?;
            let pods = list["items"].as_array().context("a list has items")?;
            ensure!(pods.len() == count, "{} pods", pods.len());
            for pod in pods {
                let containers =
                    ["initContainers", "containers"].map(|list| pod["spec"][list].as_array());
                let images = containers.into_iter().flatten().flatten();
                let images: BTreeSet<_> = images.filter_map(|one| one["image"].as_str()).collect();
                ensure!(images.contains(image.as_str()), "{images:?}");
                let ready = json!({"type": "Ready", "status": "True"});
                let is_ready = subset::find(&pod["status"]["conditions"], &ready).is_some();
                let is_terminating = pod["metadata"]["deletionTimestamp"].is_string();
                ensure!(is_ready && !is_terminating, "{}", pod["status"]);
            }
            Ok(())
        })
        .await
    }
}

impl Installation for Installed<'_> {
    async fn maille(&self, version: &Binaries, line: &str) -> anyhow::Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.cluster.kubeconfig().display());
        let arguments: Vec<&str> = line.split(' ').chain([kubeconfig.as_str()]).collect();
        let output = self.cluster.on_node(&version.cli(), &arguments).await?;
        ensure!(
            output.code == Some(0),
            "maille {line}:\n{}{}",
            output.stdout,
            output.stderr
        );
        Ok(output.stdout)
    }

    async fn apply_secret(&self, manifest: &str) -> anyhow::Result<()> {
        self.cluster.apply(manifest).await
    }

    async fn upgrade(&mut self) -> anyhow::Result<()> {
        self.switch(Binaries::get(), "upgrade", &self.new_tag).await
    }

    async fn roll_back(&mut self) -> anyhow::Result<()> {
        self.switch(&Binaries::released(RELEASE), ROLL_BACK, &self.old_tag)
            .await
    }

    /// The rollout stops at the first controller, so the other two keep their quorum.
    async fn check_rollback_is_refused(&mut self) -> anyhow::Result<()> {
        let manifests = self.maille(&Binaries::released(RELEASE), ROLL_BACK).await?;
        self.cluster.apply(&manifests).await?;
        let logs = format!("-n {SYSTEM} logs maille-controller-2 -c controller --previous");
        wait::until_slow(
            "the released controller has exited",
            ROLLOUT_TIMEOUT,
            async || {
                let log = self.kubectl(&logs).await?;
                ensure!(log.contains(&unknown_level_message()), "{log}");
                Ok(())
            },
        )
        .await
    }
}
