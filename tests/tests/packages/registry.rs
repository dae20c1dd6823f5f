//! `make publish`: a release goes to a registry in a cluster's own network, from which Helm
//! installs it and the node pulls its images.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::repository;
use maille_tests::gateway::{EdgeClient, GATEWAY, gateway_spec, http_route, listener, prefix_rule};
use maille_tests::kubernetes::{Crds, Kubernetes, server};
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::process::Process;
use maille_tests::tier::skip;
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use xds_api::gateway::service_account;

use super::dist::{CHARTS, IMAGES, Release, VERSION};

/// containerd pulls from a loopback address without TLS.
const ADDRESS: &str = "127.0.0.1:5000";
const REGISTRY: &str = "127.0.0.1:5000/team/mesh";
const TRUST_DOMAIN: &str = "prod.example.com";
const PASSWORD: &str = "COSIGN_PASSWORD=correct";
const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn a_published_release_is_signed_and_installs_from_its_registry() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        skip("a cluster needs root");
        return Ok(());
    }
    let work = tempfile::tempdir()?;
    let release = Release::build(work.path());
    release.check_files();
    Kubernetes::shared(async |cluster| {
        let _registry = start_registry(cluster).await?;
        for key in ["release", "stranger"] {
            let generate = format!("{PASSWORD} cosign generate-key-pair --output-key-prefix={key}");
            shell(cluster, &generate).await?;
        }
        publish(cluster, &release).await?;
        check_indexes(cluster, &release).await?;
        check_signatures(cluster, &release).await?;
        install(cluster).await?;
        let gateway = deploy_shop(cluster).await?;
        check_request(cluster, gateway).await?;
        check_pulled_images(cluster).await?;
        check_import(cluster, &release).await
    })
}

/// Runs a command line on the node, in the cluster's directory, and returns its stdout.
async fn shell(cluster: &Kubernetes, line: &str) -> anyhow::Result<String> {
    let script = format!(
        "cd \"$1\" && export PATH=\"$2:$PATH\" KUBECONFIG=\"$3\" XDG_CACHE_HOME=\"$1/cache\" && {line}"
    );
    let paths = [
        cluster.directory().to_owned(),
        repository("target/tools/bin"),
        cluster.kubeconfig(),
    ];
    let paths = paths.each_ref().map(|path| path.to_string_lossy());
    let arguments = ["-c", &script, "sh", &paths[0], &paths[1], &paths[2]];
    let output = cluster.on_node(Path::new("sh"), &arguments).await?;
    ensure!(output.code == Some(0), "{line}\n{}", output.stderr);
    Ok(output.stdout)
}

/// Checks that a command line fails, and that its stderr contains `expected`.
async fn check_fails(cluster: &Kubernetes, line: &str, expected: &str) -> anyhow::Result<()> {
    let error = shell(cluster, line).await.err();
    let error = error.with_context(|| format!("`{line}` has succeeded"))?;
    let stderr = error.to_string().replacen(line, "", 1);
    ensure!(stderr.contains(expected), "no `{expected}` in: {error}");
    Ok(())
}

async fn start_registry(cluster: &Kubernetes) -> anyhow::Result<Process> {
    let directory = cluster.directory();
    let config = json!({
        "version": "0.1", "http": {"addr": ADDRESS},
        "storage": {"filesystem": {"rootdirectory": directory.join("registry")}},
    });
    let file = directory.join("registry.yaml");
    std::fs::write(&file, config.to_string())?;
    let program = repository("target/tools/registry/usr/bin/docker-registry");
    // The test's threads are in the node's network, and so is this process.
    let registry = Process::start(
        "registry",
        directory,
        &program,
        &[Path::new("serve"), &file],
    );
    let registry = registry.context("run tests/setup release")?;
    let listens = async || TcpStream::connect(ADDRESS).await;
    let result = wait::until("the registry listens", TIMEOUT, listens).await;
    result.with_context(|| registry.tail())?;
    Ok(registry)
}

/// Publishes the release, after checking that a wrong password or a changed file pushes nothing.
async fn publish(cluster: &Kubernetes, release: &Release) -> anyhow::Result<()> {
    let make = format!(
        "make -C '{}' publish DIST='{}' REGISTRY={REGISTRY} PLAIN_HTTP=1 KEY=\"$PWD/release.key\"",
        repository("").display(),
        release.directory.display(),
    );
    let wrong_password = format!("COSIGN_PASSWORD=wrong {make}");
    check_fails(cluster, &wrong_password, "cannot use the key").await?;
    let publish = format!("{PASSWORD} {make}");
    let chart = release.directory.join(format!("maille-{VERSION}.tgz"));
    let original = std::fs::read(&chart)?;
    std::fs::write(&chart, "changed")?;
    check_fails(cluster, &publish, "have changed").await?;
    std::fs::write(&chart, original)?;
    let catalog = shell(
        cluster,
        &format!("curl -sf --noproxy '*' {ADDRESS}/v2/_catalog"),
    )
    .await?;
    ensure!(catalog.trim() == r#"{"repositories":[]}"#, "{catalog}");
    shell(cluster, &publish).await.map(drop)
}

/// Checks that the registry serves the index that `make dist` wrote, with every architecture.
async fn check_indexes(cluster: &Kubernetes, release: &Release) -> anyhow::Result<()> {
    for image in IMAGES {
        let inspect = "skopeo inspect --raw --tls-verify=false";
        let served = format!("{inspect} docker://{REGISTRY}/{image}:{VERSION}");
        let served = shell(cluster, &served).await?;
        let archive = release.image(image);
        let written = format!("{inspect} 'oci-archive:{}'", archive.display());
        ensure!(served == shell(cluster, &written).await?, "{served}");
        let index: Value = serde_json::from_str(&served)?;
        let manifests = index["manifests"].as_array().context("not an index")?;
        let found = manifests.iter().map(|one| &one["platform"]["architecture"]);
        ensure!(found.eq(&release.architectures), "{index}");
    }
    Ok(())
}

async fn check_signatures(cluster: &Kubernetes, release: &Release) -> anyhow::Result<()> {
    let verify = |key: &str, name: &str| {
        format!("cosign verify --key {key}.pub --insecure-ignore-tlog {REGISTRY}/{name}:{VERSION}")
    };
    for name in IMAGES.into_iter().chain(CHARTS) {
        shell(cluster, &verify("release", name)).await?;
    }
    check_fails(cluster, &verify("stranger", "maille-proxy"), "signature").await?;
    let sums = release.directory.join("SHA256SUMS");
    let verify_sums = format!(
        "cosign verify-blob --key release.pub --insecure-ignore-tlog --bundle '{0}.sigstore.json' '{0}'",
        sums.display()
    );
    shell(cluster, &verify_sums).await.map(drop)
}

/// Installs the published charts. No value names the registry or the images.
async fn install(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.install_crds(Crds::GatewayApi).await?;
    let helm = |verb: &str, chart: &str| {
        format!("helm {verb} {chart} oci://{REGISTRY}/{chart} --version {VERSION} --plain-http")
    };
    shell(cluster, &helm("install", "maille-crds")).await?;
    let control_plane = format!(
        "{} --namespace maille-system --create-namespace --set trustDomain={TRUST_DOMAIN} \
         --set storage.memory=true,replicas=1,gateways.enabled=true",
        helm("install", "maille")
    );
    shell(cluster, &control_plane).await?;
    cluster.maille(&["check"]).await?;

    let plugin = shell(cluster, &helm("template", "maille-cni")).await?;
    let image = format!("image: {REGISTRY}/maille-init:{VERSION}");
    ensure!(plugin.contains(&image), "no `{image}` in:\n{plugin}");
    Ok(())
}

/// Deploys a Gateway in front of `web`, which calls `api`. Returns the Gateway's address.
async fn deploy_shop(cluster: &Kubernetes) -> anyhow::Result<SocketAddr> {
    let metadata = json!({"name": NAMESPACE, "labels": {"maille.dev/inject": "enabled"}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    cluster.apply(&namespace.to_string()).await?;
    let container = |name: &str, arguments: &str| {
        let command = format!("/usr/bin/maille dev-app {arguments}");
        json!({
            "name": name, "image": format!("{REGISTRY}/maille-controller:{VERSION}"),
            "command": command.split(' ').collect::<Vec<_>>(), "stdin": true,
        })
    };
    let workload = |name: &str, mut containers: Vec<Value>| {
        containers[0]["ports"] = json!([{"name": "http", "containerPort": 8080}]);
        let mut objects = server(name, 1);
        objects[1]["spec"]["template"]["spec"]["containers"] = json!(containers);
        objects
    };
    let api = vec![container("app", "api --listen=[::]:8080 --name=api")];
    // A page needs two more backends, which run in its own pod.
    let web = vec![
        container(
            "app",
            "web --listen=[::]:8080 --name=web --api=api.shop:80 --greeter=127.0.0.1:8081 \
             --banner=127.0.0.1:8082",
        ),
        container("greeter", "greeter --listen=127.0.0.1:8081 --name=greeter"),
        container("banner", "banner --listen=127.0.0.1:8082 --name=banner"),
    ];
    let shop = [workload("api", api), workload("web", web)].concat();
    cluster.apply_in(NAMESPACE, shop).await?;
    let spec = gateway_spec(&[listener("http", "HTTP", 80)]);
    cluster.apply(&object("Gateway", GATEWAY, &spec)).await?;
    let route = http_route("web", &[prefix_rule("/", "web")]);
    cluster.apply(&route).await?;
    for workload in ["deployment/api", "deployment/web"] {
        cluster.await_rollout(NAMESPACE, workload).await?;
    }
    let output = "--output=jsonpath={.status.addresses[0].value}";
    wait::until_slow("the Gateway has an address", TIMEOUT, async || {
        let get = ["-n", NAMESPACE, "get", "gateway", GATEWAY, output];
        anyhow::Ok(SocketAddr::new(cluster.kubectl(&get).await?.parse()?, 80))
    })
    .await
}

/// Checks that a page succeeds, and that both of its hops used mTLS.
async fn check_request(cluster: &Kubernetes, gateway: SocketAddr) -> anyhow::Result<()> {
    let identity = |account: &str| format!("spiffe://{TRUST_DOMAIN}/ns/{NAMESPACE}/sa/{account}");
    let client = EdgeClient::http(gateway);
    let page = wait::until_slow("the page is served", TIMEOUT, async || {
        let response = client.send_line("GET /").await?;
        ensure!(response.status == 200, "{response:?}");
        anyhow::Ok(response.body)
    })
    .await?;
    let first_hop = identity(&service_account(GATEWAY));
    ensure!(page.contains(&first_hop), "no {first_hop} in {page}");
    wait::until_slow(
        "`api` has seen the identity of `web`",
        TIMEOUT,
        async || {
            let logs = ["-n", NAMESPACE, "logs", "deployment/web", "-c", "app"];
            let counts = cluster.kubectl(&logs).await?;
            ensure!(counts.contains(&identity("web")), "{counts}");
            anyhow::Ok(())
        },
    )
    .await
}

/// Checks that the pods run the three images, and that the node has them all from the registry.
async fn check_pulled_images(cluster: &Kubernetes) -> anyhow::Result<()> {
    let output = "--output=jsonpath={.items[*].status..imageID}";
    let ids = cluster.kubectl(&["get", "pods", "-A", output]).await?;
    let names = ids.split_whitespace().map(|id| id.split('@').next());
    let names: BTreeSet<String> = names.flatten().map(str::to_owned).collect();
    let expected = IMAGES.map(|image| format!("{REGISTRY}/{image}"));
    ensure!(names == BTreeSet::from(expected), "{ids}");
    Ok(())
}

/// Checks the way without a registry: imported archives get the names that the CLI defaults to.
async fn check_import(cluster: &Kubernetes, release: &Release) -> anyhow::Result<()> {
    for image in IMAGES {
        cluster.load_image(&release.image(image)).await?;
        let names = shell(cluster, "ctr --namespace k8s.io images list --quiet").await?;
        let name = format!("localhost/{image}:{VERSION}");
        ensure!(names.lines().any(|line| line == name), "{names}");
    }
    Ok(())
}
