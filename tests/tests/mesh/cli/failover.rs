//! Commands succeed while one of three controllers dies, freezes or is partitioned.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::service;
use maille_tests::ports;
use maille_tests::process::{self, ProcessOutput};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::task::JoinSet;

use super::{expect, expect_error, lines, run, write};

const TIMEOUT: Duration = Duration::from_secs(60);

/// What happens to a connection at the moment when the controller has sent its response.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Close,
    Stall,
}

fn socket(cluster: &Cluster, index: usize) -> PathBuf {
    cluster.controllers[index].data_dir().join("admin.sock")
}

/// Relays HTTP/2, and withholds the response to a request that contains `marker`.
async fn relay(
    mut client: UnixStream,
    controller: PathBuf,
    (marker, fault): (&str, Fault),
    is_withheld: Arc<AtomicBool>,
) -> std::io::Result<()> {
    const DATA_FRAME: u8 = 0;
    let mut server = UnixStream::connect(controller).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let is_marked = AtomicBool::new(false);
    let requests = async {
        let mut chunk = Vec::with_capacity(1 << 16);
        while from_client.read_buf(&mut chunk).await? > 0 {
            is_marked.fetch_or(String::from_utf8_lossy(&chunk).contains(marker), SeqCst);
            to_server.write_all(&chunk).await?;
            chunk.clear();
        }
        Ok(())
    };
    let responses = async {
        loop {
            let mut frame = vec![0; 9];
            from_server.read_exact(&mut frame).await?;
            let length = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
            (&mut from_server)
                .take(length.into())
                .read_to_end(&mut frame)
                .await?;
            if frame[3] == DATA_FRAME && is_marked.load(SeqCst) {
                is_withheld.store(true, SeqCst);
                if fault == Fault::Stall {
                    std::future::pending::<()>().await;
                }
                return Ok(());
            }
            to_client.write_all(&frame).await?;
        }
    };
    tokio::select! {
        result = requests => result,
        result = responses => result,
    }
}

/// Runs a command that loses its first response, after the request has taken effect.
async fn run_with_fault(
    cluster: &Cluster,
    line: &str,
    fault: (&'static str, Fault),
) -> ProcessOutput {
    let directory = tempfile::tempdir().unwrap();
    let faulty = directory.path().join("faulty.sock");
    let listener = UnixListener::bind(&faulty).unwrap();
    let is_withheld = Arc::new(AtomicBool::new(false));
    let mut relays = JoinSet::new();
    // Both sockets lead to one controller, so that the test knows which is tried first.
    let healthy = socket(cluster, 0);
    let line = format!("--socket {},{} {line}", faulty.display(), healthy.display());
    let words: Vec<&str> = line.split(' ').collect();
    let cli = Binaries::get().cli();
    let mut command = std::pin::pin!(process::run(&cli, &words, TIMEOUT));
    loop {
        tokio::select! {
            finished = &mut command => {
                assert!(is_withheld.load(SeqCst), "no response was withheld: {finished:?}");
                return finished.unwrap();
            }
            // A dead controller accepts no further connection.
            Ok((client, _)) = listener.accept(), if !is_withheld.load(SeqCst) => {
                relays.spawn(relay(client, healthy.clone(), fault, Arc::clone(&is_withheld)));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_whose_response_is_lost_takes_effect_once() -> anyhow::Result<()> {
    let cluster = &Cluster::bootstrap(1).await?;
    let file = write(
        cluster,
        "a.json",
        &service("marked", "a", "http").to_string(),
    );
    for fault in [Fault::Close, Fault::Stall] {
        // A second execution would report `unchanged`, or fail because the Service is gone.
        for (line, expected) in [
            (&*format!("apply -f {file}"), "Service shop marked created"),
            ("get svc marked -n shop -o name", "service/marked"),
            ("delete svc marked -n shop", "Service shop marked deleted"),
        ] {
            let line = format!("{line} --no-headers");
            let finished = run_with_fault(cluster, &line, ("marked", fault)).await;
            assert_eq!(finished.code, Some(0), "{line}: {finished:#?}");
            assert_eq!(lines(&finished.stdout), [expected]);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_membership_change_whose_response_is_lost_succeeds() -> anyhow::Result<()> {
    let cluster = &Cluster::bootstrap(3).await?;
    // The markers are the protobuf encodings of the requests.
    for (line, marker, expected) in [
        ("members transfer c2", "\n\x02c2", "c2 is now the leader"),
        ("members remove c3", "\n\x02c3", "removed c3"),
    ] {
        let finished = run_with_fault(cluster, line, (marker, Fault::Close)).await;
        assert_eq!(finished.code, Some(0), "{line}: {finished:#?}");
        assert!(finished.stdout.starts_with(expected), "{finished:#?}");
    }
    let members = run(cluster, "members -o jsonpath={..name}", 0).await.stdout;
    assert!(
        members.contains("c1") && !members.contains("c3"),
        "{members}"
    );
    Ok(())
}

/// Asserts that reads and writes succeed with `c3` as the first endpoint. The timeout is shorter
/// than the time after which a connection attempt or a request to `c3` fails.
async fn works_without_c3(cluster: &Cluster) {
    let address = |index: usize| cluster.controllers[index].address("admin");
    let endpoints = [2, 0, 1].map(|index| format!("--endpoint {}", address(index)));
    let flags = format!("{} --timeout 3", endpoints.join(" "));
    let file = write(cluster, "a.json", &service("api", "a", "http").to_string());
    run(cluster, &format!("{flags} apply -f {file}"), 0).await;
    let get = format!("{flags} get svc -n shop -o name");
    expect(cluster, &get, &["service/api"]).await;
    let transfer = format!("{flags} members transfer c1");
    expect(cluster, &transfer, &["c1 is now the leader"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_endpoint_that_never_responds_is_skipped() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(3).await?;
    run(&cluster, "members transfer c1", 0).await;
    let c3 = cluster.controllers[2].process.as_ref().unwrap();
    c3.signal(Signal::STOP)?;
    works_without_c3(&cluster).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_endpoint_that_is_partitioned_from_its_peers_is_skipped() -> anyhow::Result<()> {
    let hidden = ports::free();
    let behind_a_relay = |config: &mut Value| {
        if config["name"] == "c3" {
            config["advertise"] = json!({"peers": config["listen"]["peers"]});
            config["listen"]["peers"] = json!(hidden);
        }
    };
    let mut cluster = Cluster::prepare(3, behind_a_relay).await?;
    let advertised = cluster.controllers[2].config["advertise"]["peers"].as_str();
    let listener = TcpListener::bind(advertised.unwrap()).await?;
    let link = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut inbound, _)) = listener.accept().await {
            connections.spawn(async move {
                copy_bidirectional(&mut inbound, &mut TcpStream::connect(hidden).await?).await
            });
        }
    });
    for index in 0..3 {
        cluster.start(index)?;
    }
    cluster.ready().await?;
    run(&cluster, "members transfer c1", 0).await;
    link.abort();
    link.await.unwrap_err();
    works_without_c3(&cluster).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_certificate_is_not_mistaken_for_a_dead_controller() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let other = Cluster::prepare(1, |_| ()).await?;
    let authority = |cluster: &Cluster| cluster.credentials.directory().join("ca.crt");
    std::fs::copy(authority(&cluster), authority(&other))?;
    let line = format!(
        "get svc --endpoint {}",
        cluster.controllers[0].address("admin")
    );
    expect_error(&other, &line, 6, "rejected the TLS connection").await;
    Ok(())
}
