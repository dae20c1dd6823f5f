//! Reads the application's ports from the sidecar's configuration file.
//!
//! A user who can edit these ports can intercept their traffic, so the file is ignored if another
//! user can write it. The sidecar validates the rest of the file.

use std::{
    fs::{File, Metadata},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
};

use xds_api::{
    text,
    yaml::{self, Node, Value},
};

use crate::{args::Args, plan::Mode};

/// The file of the packaged units.
const DEFAULT_PATH: &str = "/etc/maille/proxy.yaml";
const GROUP_WRITE: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;

/// The reason why a file's ports are not used.
#[derive(Debug, thiserror::Error)]
enum ProxyConfigError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is not a regular file")]
    NotAFile,
    #[error(
        "users other than root can write it; run `chown root:maille-proxy` and `chmod 640` on it"
    )]
    Writable,
    #[error("invalid YAML: {0}")]
    Yaml(#[from] yaml::Error),
    #[error("it has neither `workload` nor `workloads`")]
    NoWorkload,
    #[error("`ports` must be a list whose items have a `port` from 1 to 65535")]
    InvalidPorts,
}

/// Returns the ports of a host's file. If the file is unusable, logs why.
pub(crate) fn read_ports(args: &Args, log: &impl Fn(&str)) -> Option<Vec<u16>> {
    if args.mode != Mode::Host {
        return None;
    }
    let path = match args.proxy_config.as_deref() {
        Some(path) => path,
        None if Path::new(DEFAULT_PATH).exists() => Path::new(DEFAULT_PATH),
        None => return None,
    };
    let ports = read(path).and_then(|text| parse_ports(&text));
    let warn = |error: &ProxyConfigError| {
        let path = path.display();
        log(&format!(
            "cannot read the ports to redirect from {path}: {error}"
        ));
    };
    ports.inspect_err(warn).ok()
}

fn read(path: &Path) -> Result<String, ProxyConfigError> {
    // Opening a FIFO would block.
    let mut options = File::options();
    let file = options.read(true).custom_flags(libc::O_NONBLOCK).open(path);
    let file = file.map_err(|error| match path.metadata() {
        // The units cannot read another user's private file.
        Ok(metadata) if is_writable_by_others(&metadata) => ProxyConfigError::Writable,
        _ => error.into(),
    })?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(ProxyConfigError::NotAFile);
    }
    if is_writable_by_others(&metadata) {
        return Err(ProxyConfigError::Writable);
    }
    Ok(text::read_from(file)?)
}

/// Trusts the current user besides root, because `--simulate` needs no privileges.
fn is_writable_by_others(file: &Metadata) -> bool {
    let is_foreign_user = file.uid() != 0 && file.uid() != rustix::process::geteuid().as_raw();
    let is_foreign_group = file.gid() != 0 && file.gid() != rustix::process::getegid().as_raw();
    is_foreign_user
        || (is_foreign_group && file.mode() & GROUP_WRITE != 0)
        || file.mode() & OTHERS_WRITE != 0
}

/// Returns the sorted ports of all workloads.
fn parse_ports(text: &str) -> Result<Vec<u16>, ProxyConfigError> {
    let root = yaml::parse_one(text)?;
    let mut workloads = Vec::from_iter(field(&root, "workload"));
    if let Some(Value::List(items)) = field(&root, "workloads").map(|list| &list.value) {
        workloads.extend(items);
    }
    if workloads.is_empty() {
        return Err(ProxyConfigError::NoWorkload);
    }
    // A proxyless gRPC application accepts its connections itself.
    let agent_kind = field(&root, "agent").and_then(|agent| field(agent, "kind")?.text());
    if agent_kind == Some("grpc") {
        return Ok(Vec::new());
    }
    let mut ports = Vec::new();
    for list in workloads.into_iter().filter_map(|it| field(it, "ports")) {
        let Value::List(items) = &list.value else {
            return Err(ProxyConfigError::InvalidPorts);
        };
        for item in items {
            ports.push(port_number(item).ok_or(ProxyConfigError::InvalidPorts)?);
        }
    }
    ports.sort_unstable();
    ports.dedup();
    Ok(ports)
}

/// Returns a field of a map, unless it is null.
fn field<'a>(map: &'a Node, name: &str) -> Option<&'a Node> {
    map.get(name).filter(|value| !value.is_null())
}

fn port_number(item: &Node) -> Option<u16> {
    match field(item, "port")?.value {
        Value::Integer(number @ 1..) => number.try_into().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{
        fs::{self, Permissions},
        os::unix::fs::PermissionsExt,
    };

    use clap::Parser;

    use super::*;

    #[test]
    fn the_ports_of_all_workloads_are_read() {
        let shared = "workloads:\n- &a {ports: [{port: 81}, {port: 80}]}\n- {<<: *a}\n\
                      - {ports: [{port: 9}]}\n- {ports: }";
        for (text, expected) in [
            (include_str!("../../proxy/packaging/proxy.yaml"), "[8080]"),
            (shared, "[9, 80, 81]"),
            ("workload: {name: client}", "[]"),
            ("{workload: {ports: [{port: 80}]}, agent: {}}", "[80]"),
            (
                "{workload: {ports: [{port: 80}]}, agent: {kind: grpc}}",
                "[]",
            ),
            ("", "neither `workload` nor"),
            ("workload: {ports: [", "invalid YAML"),
            ("workload: {ports: 80}", "must be a list"),
            ("workload: {ports: [{port: 0}]}", "must be a list"),
            ("workload: {ports: [{port: 65536}]}", "must be a list"),
        ] {
            let ports = parse_ports(text);
            let actual = ports.map_or_else(|error| error.to_string(), |it| format!("{it:?}"));
            assert!(actual.contains(expected), "{text}: {actual}");
        }
    }

    #[test]
    fn a_file_that_other_users_can_write_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("proxy.yaml");
        fs::write(&path, "workload: {ports: [{port: 80}]}").unwrap();
        let option = format!("--proxy-config={}", path.display());
        let args = Args::parse_from(["maille-init", "--mode=host", &option]);
        let is_used = |mode: u32| {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            read_ports(&args, &|text| assert!(text.contains("chown"))).is_some()
        };
        assert!(is_used(0o644));
        assert!(!is_used(0o646));
        // Only root can give a file away.
        if std::os::unix::fs::chown(&path, None, Some(2740)).is_ok() {
            assert!(!is_used(0o660));
            assert!(is_used(0o640));
            std::os::unix::fs::chown(&path, Some(2740), None).unwrap();
            assert!(!is_used(0o600));
        }
    }
}
