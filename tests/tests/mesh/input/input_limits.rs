//! Inputs past each limit are rejected with a reason, in bounded memory and CPU time.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::{proc_stats, process};
use tonic::Status;
use xds_api::generated::maille::v1 as api;

const MIB: usize = 1 << 20;
/// How much a controller's peak memory may grow for one request.
const MEMORY_KIB: u64 = 100_000;

/// 300 documents whose aliases expand to 120,000 values each.
fn alias_bomb() -> String {
    let ten = |item: &str| [item; 10].join(",");
    let (a, b, c, d) = (ten("x"), ten("*a"), ten("*b"), ten("*c"));
    let status = format!("[&a [{a}], &b [{b}], &c [{c}], &d [{d}], {}]", ten("*d"));
    services(300, &format!("}}, status: {status}"))
}

/// Valid Services. `rest` continues their metadata and closes it.
fn services(count: usize, rest: &str) -> String {
    let service = |index| {
        format!(
            "--- {{apiVersion: v1, kind: Service, spec: {{ports: [{{port: 80}}]}}, \
             metadata: {{name: s{index}{rest}}}\n"
        )
    };
    (0..count).map(service).collect()
}

fn annotated(count: usize, bytes: usize) -> String {
    services(
        count,
        &format!(", annotations: {{a: {}}}}}", "x".repeat(bytes)),
    )
}

fn route(rules: &str) -> String {
    format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: r}}, \
         spec: {{parentRefs: [{{kind: Service, name: a}}], rules: [{rules}]}}}}"
    )
}

/// A controller with its memory and CPU time before a request.
struct Subject {
    cluster: Cluster,
    pid: u32,
    resident_kib: u64,
    cpu: Duration,
}

impl Subject {
    async fn start() -> anyhow::Result<Self> {
        let cluster = Cluster::bootstrap(1).await?;
        let process = cluster.controllers[0].process.as_ref();
        let pid = process
            .and_then(process::Process::pid)
            .context("no process")?;
        Ok(Self {
            resident_kib: proc_stats::memory(pid)?,
            cpu: proc_stats::cpu(pid)?,
            cluster,
            pid,
        })
    }

    async fn reject(&self, text: &str) -> anyhow::Result<Status> {
        let request = api::ApplyRequest {
            documents: vec![api::Document {
                file: "large.yaml".to_owned(),
                text: text.to_owned(),
            }],
            dry_run: true,
            ..Default::default()
        };
        let response = self.cluster.admin(0).await?.apply(request).await;
        response.err().context("the input was accepted")
    }

    /// Measures CPU time rather than elapsed time, which depends on the load of the machine.
    fn check_cost(&self, label: &str, memory_kib: u64, seconds: u64) -> anyhow::Result<()> {
        let grown = proc_stats::peak_memory(self.pid)?.saturating_sub(self.resident_kib);
        let cpu = proc_stats::cpu(self.pid)?.saturating_sub(self.cpu);
        let cost = format!("{label}: {grown} KiB, {cpu:?} of CPU");
        println!("{cost}");
        ensure!(grown < memory_kib && cpu.as_secs() < seconds, cost);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_rejects_input_past_each_limit() -> anyhow::Result<()> {
    let expressions = "{path: {type: RegularExpression, value: a}},".repeat(43);
    let labels: String = (0..140_000).map(|index| format!("k{index}: v,")).collect();
    // The seconds allow for an unoptimized build.
    for (text, expected, seconds) in [
        (alias_bomb(), "once its aliases are expanded", 1),
        (
            format!("[&a {}, {}]", "x".repeat(MIB), "*a,".repeat(10_000)),
            "aliases are expanded",
            1,
        ),
        (
            format!("[{}]", "a,".repeat(2 * MIB)),
            "the input is too large",
            5,
        ),
        ("- ".repeat(MIB), "levels deep", 1),
        (
            "#".repeat(16 * MIB + 1),
            "parts of at most 16777216 bytes",
            1,
        ),
        ("#".repeat(32 * MIB + 1), "message length too large", 1),
        ("--- a\n".repeat(MIB), "1000 validation errors", 1),
        (annotated(1, 256 << 10), "above the limit of 262144", 1),
        (
            services(1, &format!(", labels: {{{labels}}}}}")),
            "above the limit of 262144",
            3,
        ),
        (annotated(33, 255 << 10), "one atomic write is limited", 5),
        (services(50_000, "}"), "at most 10000 objects", 10),
        (route(&"{},".repeat(17)), "at most 16 rules", 1),
        (
            route(&format!("{{matches: [{}]}}", "{},".repeat(65))),
            "at most 64 matches",
            1,
        ),
        (
            route(&format!("{{matches: [{expressions}]}},").repeat(3)),
            "at most 128 regular",
            1,
        ),
    ] {
        let subject = Subject::start().await?;
        let status = subject.reject(&text).await.context(expected)?;
        ensure!(
            status.message().contains(expected),
            "{expected}: {}",
            status.message()
        );
        subject.check_cost(expected, MEMORY_KIB, seconds)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_one_budget() -> anyhow::Result<()> {
    const REQUESTS: u64 = 16;
    let subject = Subject::start().await?;
    // The comment gives each request a budget of 42 MiB.
    let bomb = format!("#{}\n{}", " ".repeat(MIB), alias_bomb());
    for status in join_all((0..REQUESTS).map(|_| subject.reject(&bomb))).await {
        let message = status?.message().to_owned();
        ensure!(message.contains("aliases are expanded"), message);
    }
    subject.check_cost("concurrent alias bombs", MEMORY_KIB, REQUESTS)?;
    subject.cluster.apply(&services(1, "}")).await?;
    Ok(())
}

#[tokio::test]
async fn local_readers_reject_input_past_each_limit() -> anyhow::Result<()> {
    let (binaries, directory) = (Binaries::get(), tempfile::tempdir()?);
    let write = |name: &str, text: String| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).map(|()| path)
    };
    let bomb = (1..30).map(|level| format!("k{level}: &a{level} [*a{0}, *a{0}]\n", level - 1));
    let bomb = "k0: &a0 x\n".to_owned() + &bomb.collect::<String>();
    let inputs = [
        (write("bomb", bomb)?, "aliases are expanded"),
        (write("deep", "- ".repeat(MIB))?, "levels deep"),
        ("/dev/zero".into(), "over the limit of 16777216 bytes"),
    ];
    let readers = [
        (binaries.cli(), "inject"),
        (binaries.cli(), "install -f"),
        (binaries.proxy(), "check-config --config"),
        (binaries.controller(), "check-config --config"),
    ];
    for (program, command) in readers {
        for (file, expected) in &inputs {
            // A signal kills the process if it exceeds either limit.
            let script =
                format!("ulimit -d {MEMORY_KIB}; ulimit -t 1; exec \"$0\" {command} \"$1\"");
            let arguments = [Path::new("-c"), Path::new(&script), &program, file];
            let output = process::run(Path::new("sh"), &arguments, Duration::from_secs(60)).await?;
            let is_rejected = output.code.is_some_and(|code| code != 0);
            ensure!(
                is_rejected && output.stderr.contains(expected),
                "{command} {file:?}: {output:?}"
            );
        }
    }
    Ok(())
}
