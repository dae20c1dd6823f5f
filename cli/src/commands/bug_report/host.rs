//! Collects this host's configuration files, logs and proxy state. It opens no data directory, key
//! or token file.

use std::process::Stdio;

use cli_core::failure::{Failure, FailureContext, Outcome};
use futures_util::future::join_all;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

use super::admin_port::{AdminPort, ENVOY_PAGES, PROXY_PAGES};
use super::collector::{Collector, Content};
use super::log;
use crate::args::bug_report::BugReport;

/// The packaged systemd units, without `maille-`.
const UNITS: [&str; 7] = [
    "controller",
    "backup",
    "proxy",
    "gateway",
    "agent",
    "init",
    "init-watch",
];

pub(super) async fn collect(collector: &Collector, args: &BugReport) {
    let proxies = args.address.iter().map(async |address| {
        let folder = address.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
        AdminPort::Address(address)
            .collect(collector, &format!("proxies/{folder}"), PROXY_PAGES)
            .await;
    });
    let envoy = async {
        if let Some(address) = &args.envoy_admin {
            AdminPort::Address(address)
                .collect(collector, "proxies", ENVOY_PAGES)
                .await;
        }
    };
    let system = collector.collect("host/system.txt", async {
        let text = run("uname", &["-srm"]).await?;
        Ok(Content::Text(String::from_utf8_lossy(&text).into_owned()))
    });
    tokio::join!(
        join_all(proxies),
        envoy,
        system,
        configuration(collector, args),
        logs(collector)
    );
}

async fn configuration(collector: &Collector, args: &BugReport) {
    let mut is_found = false;
    for name in ["controller", "proxy", "gateway"] {
        let file = args.config_dir.join(format!("{name}.yaml"));
        if matches!(file.try_exists(), Ok(false)) {
            continue;
        }
        is_found = true;
        let content = async {
            let context = format!("cannot read {}", file.display());
            let file = tokio::fs::File::open(&file).await.context(&context)?;
            Content::from_yaml(&read_limited(file).await.context(context)?)
        };
        collector
            .collect(&format!("host/{name}.json"), content)
            .await;
    }
    if !is_found {
        let directory = args.config_dir.display();
        collector.omit(
            "host",
            &format!("{directory} has no configuration; pass --config-dir"),
        );
    }
}

async fn logs(collector: &Collector) {
    let lines = format!("--lines={}", log::MAX_LINES);
    let collect = async |name: &str| {
        let unit = format!("--unit=maille-{name}.service");
        let arguments = [
            unit.as_str(),
            &lines,
            "--quiet",
            "--no-pager",
            "--utc",
            "--output=short-iso",
        ];
        let log = collector
            .attempt("host/logs", run("journalctl", &arguments))
            .await;
        let log = log.filter(|log| !log.is_empty())?;
        collector.add(&format!("host/logs/maille-{name}.log"), Content::Log(log));
        Some(())
    };
    if join_all(UNITS.map(&collect))
        .await
        .iter()
        .all(Option::is_none)
    {
        let reason =
            "found no journal of Maille's units; run this command as root on the affected host";
        collector.omit("host/logs", reason);
    }
}

/// Returns a program's output. Kills the program at the size limit, and when cancelled.
async fn run(program: &str, arguments: &[&str]) -> Outcome<Vec<u8>> {
    let context = format!("cannot run {program}");
    let mut command = Command::new(program);
    command.args(arguments).kill_on_drop(true);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut child = command.spawn().context(&context)?;
    let stdout = child.stdout.take().expect("stdout is piped");
    let output = read_limited(stdout).await.context(&context)?;
    if (output.len() as u64) < log::MAX_READ_BYTES {
        let status = child.wait().await.context(context)?;
        if !status.success() {
            return Err(Failure::failed(format!("{program} failed ({status})")));
        }
    }
    Ok(output)
}

async fn read_limited(source: impl AsyncRead + Unpin) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source
        .take(log::MAX_READ_BYTES)
        .read_to_end(&mut bytes)
        .await?;
    Ok(bytes)
}
