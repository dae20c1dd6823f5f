//! Invalid input is rejected with a message that names the problem and the fix. Nothing is lost or
//! partly applied.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;
use maille_tests::cluster::{self, Cluster, TRUST_DOMAIN, new_writer_id};
use maille_tests::mesh::{NAMESPACE, object, route, service};
use maille_tests::process::{self, ProcessOutput};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use xds_api::generated::maille::v1 as api;
use xds_api::join_token::JoinToken;

/// A process that rejects its input exits quickly.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Applies a file with the CLI, and checks that it fails with all of `expected` and writes nothing.
async fn expect_rejected(cluster: &Cluster, text: &str, expected: &[&str]) -> anyhow::Result<()> {
    let file = cluster.path().join("wrong.yaml");
    std::fs::write(&file, text)?;
    let before = cluster.status(0).await?.objects;
    let output = cluster
        .cli(&["apply", "-f", &file.to_string_lossy()])
        .await?;
    expect_error(&output, expected).with_context(|| text.to_owned())?;
    ensure!(
        cluster.status(0).await?.objects == before,
        "something was written of\n{text}"
    );
    Ok(())
}

fn expect_error(output: &ProcessOutput, expected: &[&str]) -> anyhow::Result<()> {
    ensure!(output.code != Some(0), "the input was accepted: {output:?}");
    for expected in expected {
        ensure!(
            output.stderr.contains(expected),
            "`{expected}` is not in:\n{}",
            output.stderr
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_objects_are_rejected_with_their_position() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let valid = service("good", "a", "http").to_string();
    let weights = json!([{"backendRefs": [{"name": "good", "port": 80, "weight": 0}, {"name": "good", "port": 80, "weight": 0}]}]);
    let cases: Vec<(String, &[&str])> = vec![
        (
            "apiVersion: v1\nkind: Service\nmetadata:\n  name: web\nspec:\n  selector: {app: web}\n  prots: []\n".into(),
            &["wrong.yaml:7:", "prots", "ports"],
        ),
        ("apiVersion: v1\nkind: Sevrice\nmetadata: {name: web}\n".into(), &["wrong.yaml:2", "Sevrice", "Service"]),
        ("apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {selector: {app: web}, ports: []}\n".into(), &["wrong.yaml:4", "ports"]),
        ("apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec:\n  ports: [{port: 99999}]\n".into(), &["wrong.yaml:5", "99999"]),
        ("apiVersion: v1\nkind: Service\n  metadata: {name: web}\n".into(), &["wrong.yaml:3"]),
        (format!("{valid}\n---\n{}", route("good", &weights)), &["wrong.yaml", "weight"]),
        (route("nobody", &json!([{"backendRefs": [{"name": "nobody", "port": 80}]}])), &["nobody"]),
        // If one of two objects is invalid, neither is written.
        (format!("{valid}\n---\n{}", object("Service", "bad", &json!({"ports": []}))), &["ports"]),
        (
            object("AuthorizationPolicy", "p", &json!({"rules": [{"from": [{"identities": ["not-a-spiffe-id"]}]}]})),
            &["not-a-spiffe-id"],
        ),
        (object("TrafficPolicy", "p", &json!({"targetRef": {"name": "good"}, "retries": {"attempts": 1, "budget": {"percent": 101}}})), &["percent", "100"]),
        (object("TrafficPolicy", "p", &json!({"targetRef": {"name": "good"}, "timeout": "soon"})), &["timeout", "soon"]),
        (
            object("HTTPRoute", "r", &json!({"parentRefs": [{"kind": "Service", "name": "good"}], "rules": [{"matches": [{"path": {"type": "RegularExpression", "value": "("}}]}]})),
            &["regular expression"],
        ),
    ];
    for (text, expected) in &cases {
        expect_rejected(&cluster, text, expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_join_tokens_are_rejected() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let client = |token: &str| SidecarSpec::client(NAMESPACE, &format!("w-{token}"));
    let with_token = async |name: &str, token: &str, expected: &[&str]| {
        let mut sidecar = Sidecar::prepare(&cluster, client(name), |_| ()).await?;
        std::fs::write(sidecar.config_path().with_file_name("token"), token)?;
        sidecar.restart().await?;
        let condition = format!("the proxy reports {expected:?}");
        wait::until(&condition, TIMEOUT, async || {
            let process = sidecar
                .process
                .as_ref()
                .context("the sidecar did not start")?;
            let missing = expected
                .iter()
                .find(|expected| !process.log().contains(**expected));
            ensure!(
                missing.is_none(),
                "`{missing:?}` is missing; {}",
                process.tail()
            );
            Ok::<_, anyhow::Error>(())
        })
        .await
    };
    // Already used: only its first user gets a certificate.
    let first = Sidecar::start(&cluster, client("first")).await?;
    let used = std::fs::read_to_string(first.config_path().with_file_name("token"))?;
    with_token("used", &used, &["used", "maille token create"]).await?;

    // Expired.
    let request = api::CreateTokenRequest {
        purpose: api::create_token_request::Purpose::Workload.into(),
        namespace: NAMESPACE.into(),
        service_account: "w-expired".into(),
        lifetime_seconds: 1,
        client: new_writer_id(),
        sequence: 1,
        terms: None,
    };
    let response = cluster
        .any_admin()
        .await?
        .create_token(request)
        .await?
        .into_inner();
    wait::until("the token expires", TIMEOUT, async || {
        let now = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .map_err(|error| error.to_string())?;
        wait::ensure(
            i64::try_from(now.as_secs()).is_ok_and(|now| now > response.expires_at),
            "not yet",
        )
    })
    .await?;
    with_token(
        "expired",
        &response.token,
        &["expired", "maille token create"],
    )
    .await?;

    // Another mesh's roots.
    let mut token: JoinToken = cluster
        .token(NAMESPACE, "w-roots")
        .await?
        .trim()
        .parse()
        .map_err(|error| anyhow::anyhow!("{error}"))?;
    token.roots_sha256 = vec![[7; 32]];
    with_token("roots", &token.to_string(), &["root"]).await?;

    // Truncated.
    with_token("cut", "maille1.abc", &["truncated or corrupted"]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_another_namespace_is_rejected() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    // The token's identity is not in the configured workload's namespace.
    let mut sidecar =
        Sidecar::prepare(&cluster, SidecarSpec::client("other", "thief"), |_| ()).await?;
    let token = cluster.token(NAMESPACE, "thief").await?;
    std::fs::write(sidecar.config_path().with_file_name("token"), token)?;
    sidecar.restart().await?;
    wait::until("the proxy reports the mismatch", TIMEOUT, async || {
        let process = sidecar
            .process
            .as_ref()
            .context("the sidecar did not start")?;
        let log = process.log();
        ensure!(
            log.contains(&format!(
                "the join token is for spiffe://{TRUST_DOMAIN}/ns/{NAMESPACE}/sa/thief"
            )) && log.contains("/ns/other/"),
            "{}",
            process.tail()
        );
        Ok::<_, anyhow::Error>(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn all_configuration_errors_are_reported_at_once() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let cases: [(PathBuf, Value, &[&str]); 2] = [
        (
            Binaries::get().controller(),
            json!({"name": "C 1", "nmae": "c1", "bootstrapExpect": 2, "listen": {"xds": "nowhere"}}),
            &["nmae", "C 1", "dataDir", "bootstrapExpect", "listen.xds"],
        ),
        (
            Binaries::get().proxy(),
            json!({"workload": {"namespace": "Shop", "name": "web", "addresses": []}, "workers": 0, "listn": {}}),
            &["controllers", "Shop", "addresses", "workers", "listn"],
        ),
    ];
    for (binary, config, expected) in cases {
        let file = directory.path().join("wrong.yaml");
        std::fs::write(&file, format!("{config:#}"))?;
        let arguments = ["run".into(), "--config".into(), file];
        expect_error(&process::run(&binary, &arguments, TIMEOUT).await?, expected)?;
    }
    // `init` never overwrites.
    cluster::init(directory.path(), &[], &[]).await?;
    let again = cluster::init(directory.path(), &[], &[])
        .await
        .unwrap_err()
        .to_string();
    ensure!(again.contains("never overwrites"), "{again}");
    Ok(())
}

#[test]
fn an_invalid_configuration_exits_with_2_if_stderr_is_closed() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let status = std::process::Command::new(Binaries::get().proxy())
        .args(["check-config", "--inline", "{}"])
        .stderr(writer)
        .status()
        .unwrap();
    assert_eq!(status.code(), Some(2), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_process_exits_even_if_its_log_reader_hangs() -> anyhow::Result<()> {
    let without_secrets = |config: &mut Value| config["secrets"] = json!("/nowhere");
    let cluster = Cluster::prepare(1, without_secrets).await?;
    let controller = cluster.config_file(&cluster.controllers[0].name);
    let proxy = cluster.path().join("proxy.yaml");
    let config = json!({
        "joinToken": "maille1.abc",
        "dataDir": cluster.path().join("proxy"),
        "workload": {"namespace": NAMESPACE, "name": "web", "addresses": ["127.0.0.1"]},
    });
    std::fs::write(&proxy, config.to_string())?;
    let binaries = Binaries::get();
    for (binary, config, code) in [
        (binaries.controller(), controller, 3),
        (binaries.proxy(), proxy, 1),
    ] {
        let (_reader, mut log) = UnixStream::pair()?;
        // Fill the buffer, so that every log line blocks.
        log.set_nonblocking(true)?;
        while log.write_all(&[b' '; 4096]).is_ok() {}
        log.set_nonblocking(false)?;
        let mut command = tokio::process::Command::new(&binary);
        command.arg("run").arg("--config").arg(&config);
        command.stderr(OwnedFd::from(log)).kill_on_drop(true);
        let ended = tokio::time::timeout(TIMEOUT, command.status()).await;
        let ended = ended.with_context(|| format!("{} hangs", binary.display()))??;
        ensure!(ended.code() == Some(code), "{}: {ended}", binary.display());
    }
    Ok(())
}

/// A small tmpfs that is unmounted on drop.
struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// Returns `None` without permission to mount, which is a failure if `CI=true`.
    fn mount(path: PathBuf) -> anyhow::Result<Option<SmallDisk>> {
        std::fs::create_dir_all(&path)?;
        // Space for the 48 MiB reserve, the log segments and the database.
        let arguments = ["-t", "tmpfs", "-o", "size=160m,mode=0700", "tmpfs"];
        let output = std::process::Command::new("mount")
            .args(arguments)
            .arg(&path)
            .output()?;
        if output.status.success() {
            return Ok(Some(SmallDisk { path }));
        }
        let reason = String::from_utf8_lossy(&output.stderr).into_owned();
        maille_tests::tier::skip(format!("cannot mount a small file system: {reason}"));
        Ok(None)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a controller that is being killed may still have files open.
        let output = std::process::Command::new("umount")
            .arg("-l")
            .arg(&self.path)
            .status();
        if !output.as_ref().is_ok_and(std::process::ExitStatus::success) {
            eprintln!("{} could not be unmounted: {output:?}", self.path.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_rejects_writes_keeps_serving_and_recovers() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(1, |_| ()).await?;
    let Some(disk) = SmallDisk::mount(cluster.controllers[0].data_dir())? else {
        return Ok(());
    };
    cluster.start(0)?;
    cluster.ready().await?;
    cluster
        .apply(&service("before", "a", "http").to_string())
        .await?;
    let check = Checker::for_hosts(&cluster);
    let (free, reserved) = disk_metrics(&cluster).await?;
    ensure!(free > reserved && reserved == 48 << 20, "{free} {reserved}");
    ensure!(check.run().await?.passed);
    let filler = disk.path.join("filler");
    fill(&filler)?;
    check
        .fails("disk-space", &["c1 (0 MiB free, 48 MiB needed)"])
        .await?;
    let (free, _) = disk_metrics(&cluster).await?;
    ensure!(free < 1 << 20, "{free}");
    let error = wait::until("a write is rejected", TIMEOUT, async || {
        let result = cluster
            .apply(&service(&format!("w-{:08x}", rand::random::<u32>()), "a", "http").to_string())
            .await;
        result.err().context("the write was accepted")
    })
    .await?;
    let text = format!("{error:#}");
    ensure!(
        text.contains("full") || text.contains("room") || text.contains("space"),
        "{text}"
    );
    let get = api::GetRequest {
        kind: "Service".into(),
        namespace: NAMESPACE.into(),
        name: "before".into(),
        ..Default::default()
    };
    ensure!(
        cluster
            .any_admin()
            .await?
            .get(get)
            .await?
            .into_inner()
            .objects
            .len()
            == 1
    );
    std::fs::remove_file(&filler)?;
    wait::until("writes are accepted again", TIMEOUT, async || {
        cluster
            .apply(&service("after", "a", "http").to_string())
            .await
    })
    .await?;
    cluster.kill(0).await?;
    cluster.start(0)?;
    cluster.ready().await?;
    ensure!(cluster.status(0).await?.objects.values().sum::<u64>() >= 2);
    cluster.kill(0).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_full_disk_keeps_running_and_snapshots_later() -> anyhow::Result<()> {
    const EVERY: u64 = 30;
    let mut cluster = Cluster::prepare(3, |config| config["snapshotEvery"] = json!(EVERY)).await?;
    let Some(disk) = SmallDisk::mount(cluster.controllers[0].data_dir())? else {
        return Ok(());
    };
    for index in 0..3 {
        cluster.start(index)?;
    }
    while cluster.ready().await? == 0 {
        cluster.stop(0).await?;
        cluster.start(0)?;
    }
    let filler = disk.path.join("filler");
    fill(&filler)?;
    for number in 0..2 * EVERY {
        let text = service(&format!("s{number}"), "a", "http").to_string();
        cluster.apply_at(1, &text).await?;
    }
    cluster.converged().await?;
    let full = cluster.status(0).await?;
    ensure!(full.applied >= full.snapshot + EVERY, "{full:?}");
    std::fs::remove_file(&filler)?;
    wait::until("the snapshot is created", TIMEOUT, async || {
        let now = cluster.status(0).await?;
        ensure!(now.applied < now.snapshot + EVERY, "{now:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    cluster.kill(0).await
}

/// Returns the controller's free and reserved disk space, from its metrics.
async fn disk_metrics(cluster: &Cluster) -> anyhow::Result<(u64, u64)> {
    let health = cluster.controllers[0].address("health");
    let metrics = maille_tests::client::get(health, "/metrics").await?.body;
    let read = |name: &str| {
        let prefix = format!("maille_controller_disk_{name}_bytes ");
        let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
        anyhow::Ok(value.context(prefix)?.parse()?)
    };
    Ok((read("free")?, read("reserved")?))
}

/// Writes to a file until the disk is full.
fn fill(path: &Path) -> anyhow::Result<()> {
    let mut file = std::fs::File::create(path)?;
    let block = vec![1u8; 1 << 16];
    loop {
        match file.write_all(&block) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}
