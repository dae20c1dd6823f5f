//! Config resolution: turns the file's text into a `Config`, with defaults, per-field validation
//! and cross-field validation.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use maille_process::config::{FieldError, FieldReader};
use maille_process::logging::LogFormat;
use xds_api::ports;

use super::gateways::read_gateways;
use super::naming;
use super::reader::read_document;
use super::{
    Config, KubernetesConfig, ListenAddresses, LogConfig, RootFiles, admission, bundle_endpoint,
    external_ca,
};
use crate::util::telemetry::check_level;
use controller_model::manifest::duration::parse_setting;

/// Log entries between snapshots, as in etcd.
const SNAPSHOT_EVERY: u64 = 10_000;
/// Log entries retained before a snapshot, as in etcd.
const KEEP_LOG: u64 = 5_000;
/// A larger multiplier would make an election outlast a write's timeout.
const MAX_RAFT_MULTIPLIER: u32 = 10;
/// Default leaf lifetime. It lets workloads survive about nine hours without any controller.
const LEAF_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Below the minimum, renewals cause real load and certificates expire while a controller restarts.
/// Above the maximum, leaves would always be truncated: an issuer lives 72 h and is renewed after
/// 24 h.
const LEAF_LIFETIME_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(48 * 3600);
/// Covers a weekend for which a host sleeps or the controllers are down.
const RENEW_EXPIRED_FOR: Duration = Duration::from_secs(72 * 3600);
/// Bounded, because a key on a discarded disk stays usable, and revocations are retained, for this
/// long.
const RENEW_EXPIRED_RANGE: RangeInclusive<Duration> =
    Duration::ZERO..=Duration::from_secs(30 * 24 * 3600);
/// Audits can reach three months back. A mesh of 1,000 workloads issues about 2,000 certificates a
/// day, or 100 MB in that time.
const KEEP_ISSUANCE: Duration = Duration::from_secs(90 * 24 * 3600);
/// Ten years exceeds any retention policy. Records retained for under an hour would go unseen.
const KEEP_ISSUANCE_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(3600)..=Duration::from_secs(87_600 * 3600);
/// A daily schedule, with time for its random delay and for the backup itself.
const BACKUP_MAX_AGE: Duration = Duration::from_secs(26 * 3600);
/// Any schedule up to a yearly one.
const BACKUP_AGE_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 3600);
/// Rate limit for new proxy connections. A handshake costs 0.5 ms of CPU, so a reconnect storm
/// leaves most of a core for other work.
const ACCEPT_PER_SECOND: u32 = 500;
/// Burst size of that rate limit.
const ACCEPT_BURST: u32 = 1_000;
/// The `kubernetes.credentials` value that selects the pod's service account.
const POD_CREDENTIALS: &str = "pod";
/// Streams tolerated above the mean plus a fifth. Moving a stream costs a handshake, while a few
/// extra streams have no measurable cost.
const MOVE_STREAMS_ABOVE: u32 = 10;
/// Default load report interval. A one-minute rate then spans six reports.
const LOAD_REPORT_SECONDS: u32 = 10;
/// The usual one-minute window needs at least one report. gRPC reports at most once a second.
const MAX_LOAD_REPORT_SECONDS: u32 = 60;

/// Parses and validates a configuration. Returns all errors together.
pub(crate) fn resolve(text: &str) -> Result<Config, Vec<FieldError>> {
    resolve_on(&naming::host_name(), text)
}

/// Like [`resolve`], with an explicit host name.
pub(super) fn resolve_on(host: &str, text: &str) -> Result<Config, Vec<FieldError>> {
    read_document(text, |file| read(file, host))
}

fn read(mut file: FieldReader, host: &str) -> Option<Config> {
    let name = naming::read_name(&mut file, host);
    let hint = "set it to the directory for the Raft log, the database and snapshots";
    let data_dir = file.required("dataDir", hint);
    let hint = "set it to the directory that `maille-controller init` created";
    let secrets = file.required("secrets", hint);
    let trust_domain = file.required("trustDomain", "for example `mesh.example.com`");
    let trust_domain = trust_domain.and_then(|field| field.parse(naming::parse_trust_domain));
    let listen = read_listen(&mut file);
    let advertised = naming::read_advertise(&mut file, name.as_deref(), &listen);
    let admin_socket = file.text("adminSocket");
    let derive_peers =
        |expect| naming::numbered_peers(name.as_deref()?, advertised.as_ref()?, &listen, expect);
    let bootstrap = read_bootstrap(&mut file, derive_peers);
    let (snapshot_every, keep_log) = read_snapshots(&mut file);
    let raft_multiplier = read_count(&mut file, "raftMultiplier", 1, Some(MAX_RAFT_MULTIPLIER));
    let accept_per_second = read_count(&mut file, "acceptPerSecond", ACCEPT_PER_SECOND, None);
    let accept_burst = read_count(&mut file, "acceptBurst", ACCEPT_BURST, None);
    let move_streams_above = read_count(&mut file, "moveStreamsAbove", MOVE_STREAMS_ABOVE, None);
    let max = Some(MAX_LOAD_REPORT_SECONDS);
    let load_report_seconds = read_count(&mut file, "loadReportSeconds", LOAD_REPORT_SECONDS, max);
    let mut duration = |name, range, text| read_duration(&mut file, name, range, text);
    let leaf_lifetime = duration("leafLifetime", LEAF_LIFETIME_RANGE, "1m to 48h");
    let renew_expired_for = duration("renewExpiredFor", RENEW_EXPIRED_RANGE, "0s to 720h");
    let keep_issuance = duration("keepIssuance", KEEP_ISSUANCE_RANGE, "1h to 87600h");
    let backup_max_age = duration("backupMaxAge", BACKUP_AGE_RANGE, "1s to 8760h");
    let root = read_root(&mut file);
    let kubernetes = read_kubernetes(&mut file);
    let external_ca = external_ca::read(&mut file, root.is_some(), kubernetes.is_some());
    let bundle_endpoint = bundle_endpoint::read(&mut file, &listen);
    let webhook = admission::read_webhook(&mut file, &listen, kubernetes.is_some());
    let has_gateways = kubernetes.iter().any(|section| section.gateways.is_some());
    let injection = admission::read_injection(&mut file, webhook.is_some() || has_gateways);
    let log = read_log(&mut file);
    file.finish();
    let data_dir = PathBuf::from(data_dir?.value);
    Some(Config {
        name: name?,
        admin_socket: admin_socket.map_or(data_dir.join("admin.sock"), |field| field.value.into()),
        data_dir,
        secrets: PathBuf::from(secrets?.value),
        trust_domain: trust_domain?,
        listen,
        advertise: advertised?.advertise,
        peers: bootstrap.peers,
        bootstrap_expect: bootstrap.expect,
        peers_are_members: bootstrap.peers_are_members,
        join_token_file: bootstrap.join_token_file,
        snapshot_every,
        keep_log,
        raft_multiplier,
        accept_per_second,
        accept_burst,
        move_streams_above,
        load_report_seconds: load_report_seconds.into(),
        leaf_lifetime_seconds: leaf_lifetime.unwrap_or(LEAF_LIFETIME).as_secs(),
        renew_expired_for_seconds: renew_expired_for.unwrap_or(RENEW_EXPIRED_FOR).as_secs(),
        keep_issuance_seconds: keep_issuance.unwrap_or(KEEP_ISSUANCE).as_secs(),
        backup_max_age_seconds: backup_max_age.unwrap_or(BACKUP_MAX_AGE).as_secs(),
        root,
        external_ca,
        bundle_endpoint,
        kubernetes,
        webhook,
        injection,
        log,
    })
}

fn read_listen(file: &mut FieldReader) -> ListenAddresses {
    let mut fields = file.mapping("listen");
    let mut used = Vec::new();
    let mut read_address = |name, port| {
        let (address, line) = read_socket_address(&mut fields, name, port);
        check_overlaps(address, &used, |text| fields.error_at(name, line, text));
        used.push((name, address));
        address
    };
    let listen = ListenAddresses {
        xds: read_address("xds", ports::CONTROLLER_XDS),
        peers: read_address("peers", ports::CONTROLLER_PEERS),
        admin: read_address("admin", ports::CONTROLLER_ADMIN),
        health: read_address("health", ports::CONTROLLER_HEALTH),
    };
    fields.finish();
    listen
}

/// Calls `reject` for each named address of the `listen` section that conflicts with `address`.
pub(super) fn check_overlaps(
    address: SocketAddr,
    used: &[(&str, SocketAddr)],
    reject: impl Fn(String),
) {
    for (name, other) in used {
        let (ip, other_ip) = (address.ip(), other.ip());
        let shares_ip = ip == other_ip || ip.is_unspecified() || other_ip.is_unspecified();
        if shares_ip && address.port() != 0 && address.port() == other.port() {
            reject(format!(
                "is {address}, which listen.{name} already uses; give each its own port"
            ));
        }
    }
}

/// Reads a listen address, which defaults to `port` on all interfaces. Also returns its line.
pub(super) fn read_socket_address(
    fields: &mut FieldReader,
    name: &str,
    port: u16,
) -> (SocketAddr, u64) {
    let wildcard = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    let Some(field) = fields.text(name) else {
        return (wildcard, 0);
    };
    let address = field.parse(|text| parse_socket_address(text, port));
    (address.unwrap_or(wildcard), field.line)
}

fn parse_socket_address(text: &str, port: u16) -> Result<SocketAddr, String> {
    let literal = text.replacen("localhost", "127.0.0.1", 1);
    if let Ok(ip) = literal.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, port));
    }
    literal.parse().map_err(|_| {
        format!(
            "`{text}` is not a valid listen address; use, for example, `0.0.0.0:{port}` or \
             `[::1]:{port}`"
        )
    })
}

/// Cluster bootstrap and membership settings.
struct BootstrapConfig {
    peers: Vec<String>,
    peers_are_members: bool,
    expect: u32,
    join_token_file: Option<PathBuf>,
}

/// If `peers` is not set, `derive_peers` tries to derive the addresses of a given number of
/// controllers.
fn read_bootstrap(
    file: &mut FieldReader,
    derive_peers: impl Fn(u64) -> Option<Vec<String>>,
) -> BootstrapConfig {
    let peers = file.texts("peers");
    let expect = file.unsigned("bootstrapExpect");
    let token = file.text("joinTokenFile");
    let (expect_line, expect) = expect.map_or((0, None), |field| (field.line, Some(field.value)));
    let derived = expect.filter(|_| peers.is_none()).and_then(derive_peers);
    let peers_are_members = derived.is_some();
    let addresses = match peers {
        Some(peers) => peers.parse_each(naming::parse_host_port),
        None => derived.unwrap_or_default(),
    };
    match (expect, &token) {
        (Some(1..), Some(token)) => file.error_at(
            "joinTokenFile",
            token.line,
            "conflicts with bootstrapExpect: a controller either bootstraps a cluster or joins one; remove one of the two",
        ),
        (None | Some(0), None) => file.error_at(
            "bootstrapExpect",
            expect_line,
            "is missing: set the number of controllers that bootstrap the cluster (1, 3 or 5), or set joinTokenFile to join an existing cluster",
        ),
        (Some(expect), None) if expect > 9 || expect % 2 == 0 => file.error_at(
            "bootstrapExpect",
            expect_line,
            format!("is {expect}; use 1, 3 or 5: an even number tolerates no more failures than the odd number below it"),
        ),
        (Some(expect), None) if expect > 1 && (addresses.len() as u64) + 1 < expect => file.error_at(
            "peers",
            expect_line,
            format!("lists {} of the controllers, but bootstrapExpect is {expect}; list all of them", addresses.len()),
        ),
        (None | Some(0), Some(token)) if addresses.is_empty() => file.error_at(
            "peers",
            token.line,
            "is empty: list the peer address of at least one controller of the cluster to join",
        ),
        _ => {}
    }
    BootstrapConfig {
        peers: addresses,
        peers_are_members,
        expect: expect.unwrap_or(0).try_into().unwrap_or(u32::MAX),
        join_token_file: token.map(|field| PathBuf::from(field.value)),
    }
}

fn read_snapshots(file: &mut FieldReader) -> (u64, u64) {
    let every = file.unsigned("snapshotEvery");
    if let Some(field) = every.as_ref().filter(|field| field.value == 0) {
        field.reject(format!(
            "must be 1 or more; omit it for the default of {SNAPSHOT_EVERY}"
        ));
    }
    let every = every.map_or(SNAPSHOT_EVERY, |field| field.value);
    // If only `snapshotEvery` is lowered, retain half of it, as the defaults do.
    let keep = file.unsigned("keepLog").map(|field| field.value);
    (every, keep.unwrap_or(KEEP_LOG.min(every / 2)))
}

/// Reads a positive integer, up to `max` if there is one.
fn read_count(file: &mut FieldReader, name: &str, default: u32, max: Option<u32>) -> u32 {
    let Some(field) = file.unsigned(name) else {
        return default;
    };
    if let Ok(count @ 1..) = u32::try_from(field.value)
        && max.is_none_or(|max| count <= max)
    {
        return count;
    }
    let range = max.map_or("1 or more".to_owned(), |max| format!("1 to {max}"));
    field.reject(format!(
        "is {}; use {range}, or omit it for the default of {default}",
        field.value
    ));
    default
}

/// Reads a duration within a range. `range_text` describes the range in error messages.
pub(super) fn read_duration(
    file: &mut FieldReader,
    name: &str,
    range: RangeInclusive<Duration>,
    range_text: &str,
) -> Option<Duration> {
    file.parse(name, |text| match parse_setting(text) {
        Some(duration) if range.contains(&duration) => Ok(duration),
        Some(_) => Err(format!("`{text}` is out of range; use {range_text}")),
        None => Err(format!(
            "`{text}` is not a duration; use, for example, `90m`, `24h` or `7d`"
        )),
    })
}

fn read_root(file: &mut FieldReader) -> Option<RootFiles> {
    let mut fields = file.nonempty_mapping("root")?;
    let hint = "set it to the PEM file of the root certificate";
    let certificate = fields.required("certificate", hint);
    let hint = "set it to the PEM file of the root key (PKCS#8, P-256)";
    let key = fields.required("key", hint);
    fields.finish();
    Some(RootFiles {
        certificate: PathBuf::from(certificate?.value),
        key: PathBuf::from(key?.value),
    })
}

fn read_kubernetes(file: &mut FieldReader) -> Option<KubernetesConfig> {
    let mut fields = file.nonempty_mapping("kubernetes")?;
    let kubeconfig = fields.text("kubeconfig");
    let credentials = fields.text("credentials");
    let gateways = read_gateways(&mut fields);
    let excluded = std::env::var("MAILLE_EXCLUDED_NAMESPACES").unwrap_or_default();
    fields.finish();
    let kubeconfig = match (kubeconfig, credentials) {
        (Some(kubeconfig), None) => Some(Some(PathBuf::from(kubeconfig.value))),
        (None, Some(credentials)) => credentials.parse(|text| match text {
            POD_CREDENTIALS => Ok(None),
            _ => Err(format!(
                "`{text}` is not supported; use `{POD_CREDENTIALS}`, or set `kubeconfig` instead"
            )),
        }),
        (Some(_), Some(credentials)) => {
            credentials.reject("conflicts with `kubeconfig`; remove one of the two");
            None
        }
        (None, None) => {
            if gateways.is_some() {
                file.error(
                    "kubernetes",
                    "needs `credentials` or `kubeconfig` for gateways",
                );
            }
            None
        }
    };
    Some(KubernetesConfig {
        kubeconfig: kubeconfig?,
        excluded_namespaces: excluded.split_whitespace().map(str::to_owned).collect(),
        gateways,
    })
}

fn read_log(file: &mut FieldReader) -> LogConfig {
    let mut fields = file.mapping("log");
    let level = fields.parse("level", |text| match check_level(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    });
    let format = fields.parse("format", |text| match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(format!(
            "`{text}` is not a log format; use `text` or `json`"
        )),
    });
    fields.finish();
    LogConfig {
        level: level.unwrap_or_else(|| "info".to_owned()),
        format: format.unwrap_or(LogFormat::Text),
    }
}
