//! Config resolution: turns the file's text into a `Config`, with defaults, per-field validation
//! and cross-field validation.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::naming;
use super::reader::{ConfigErrors, FieldReader, Spanned};
use super::{
    Config, FieldError, KubernetesConfig, ListenAddresses, LogConfig, RootFiles, admission, ports,
};
use crate::telemetry::{LogFormat, check_level};

/// Log entries between snapshots, as in etcd.
const SNAPSHOT_EVERY: u64 = 10_000;
/// Log entries retained before a snapshot, as in etcd.
const KEEP_LOG: u64 = 5_000;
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
const LOAD_REPORT_SECONDS: u64 = 10;
/// gRPC reports at most once a second, and the usual one-minute window needs at least one report.
const LOAD_REPORT_RANGE: RangeInclusive<u64> = 1..=60;
/// SPIFFE-ID, section 2.1.
const MAX_TRUST_DOMAIN_LEN: usize = 255;

/// Parses and validates a configuration. Returns all errors together.
pub fn resolve(text: &str) -> Result<Config, Vec<FieldError>> {
    let host = naming::host_name();
    resolve_on(&host, text)
}

/// Like [`resolve`], with an explicit host name.
pub(super) fn resolve_on(host: &str, text: &str) -> Result<Config, Vec<FieldError>> {
    resolve_with(text, |file, errors| read(file, host, errors))
}

/// Parses `text` and runs `read` on it. Returns the result, or all errors sorted by line.
pub(super) fn resolve_with<T>(
    text: &str,
    read: impl FnOnce(FieldReader, &mut ConfigErrors) -> Option<T>,
) -> Result<T, Vec<FieldError>> {
    let root = xds_api::yaml::parse_one(text).map_err(|error| {
        vec![FieldError {
            field: String::new(),
            line: error.position.line.into(),
            message: format!("is not valid YAML: {}", error.kind),
        }]
    })?;
    let mut errors = ConfigErrors::default();
    let resolved = read(FieldReader::from_root(&root, &mut errors), &mut errors);
    match resolved {
        Some(resolved) if errors.0.is_empty() => Ok(resolved),
        _ => {
            errors
                .0
                .sort_by_key(|error| (error.line, error.field.clone()));
            Err(errors.0)
        }
    }
}

fn read(mut file: FieldReader, host: &str, errors: &mut ConfigErrors) -> Option<Config> {
    let name = naming::read_name(&mut file, host, errors);
    let data_dir = file.required(
        "dataDir",
        "set it to the directory for the Raft log, the database and snapshots",
        errors,
    );
    let secrets = file.required(
        "secrets",
        "set it to the directory that `maille-controller init` created",
        errors,
    );
    let trust_domain = file.required("trustDomain", "for example `mesh.example.com`", errors);
    let trust_domain = trust_domain.and_then(|domain| validate_trust_domain(domain, errors));
    let listen = read_listen(&mut file, errors);
    let advertised = naming::read_advertise(&mut file, name.as_deref(), &listen, errors);
    let admin_socket = file.string("adminSocket", errors);
    let derive_peers =
        |expect| naming::numbered_peers(name.as_deref()?, advertised.as_ref()?, &listen, expect);
    let bootstrap = read_bootstrap(&mut file, derive_peers, errors);
    let snapshots = read_snapshots(&mut file, errors);
    let accept_per_second = read_count(&mut file, "acceptPerSecond", ACCEPT_PER_SECOND, errors);
    let accept_burst = read_count(&mut file, "acceptBurst", ACCEPT_BURST, errors);
    let move_streams_above = read_count(&mut file, "moveStreamsAbove", MOVE_STREAMS_ABOVE, errors);
    let load_report_seconds = read_load_report_seconds(&mut file, errors);
    let leaf_lifetime = read_duration(
        &mut file,
        "leafLifetime",
        (LEAF_LIFETIME, LEAF_LIFETIME_RANGE, "1m to 48h"),
        errors,
    );
    let renew_expired_for = read_duration(
        &mut file,
        "renewExpiredFor",
        (RENEW_EXPIRED_FOR, RENEW_EXPIRED_RANGE, "0s to 720h"),
        errors,
    );
    let keep_issuance = read_duration(
        &mut file,
        "keepIssuance",
        (KEEP_ISSUANCE, KEEP_ISSUANCE_RANGE, "1h to 87600h"),
        errors,
    );
    let root = read_root(&mut file, errors);
    let kubernetes = read_kubernetes(&mut file, errors);
    let webhook = admission::read_webhook(&mut file, &listen, kubernetes.is_some(), errors);
    let injection = admission::read_injection(&mut file, webhook.is_some(), errors);
    let log = read_log(&mut file, errors);
    file.finish(
        &[
            "name",
            "dataDir",
            "secrets",
            "trustDomain",
            "listen",
            "advertise",
            "adminSocket",
            "peers",
            "bootstrapExpect",
            "joinTokenFile",
            "snapshotEvery",
            "keepLog",
            "acceptPerSecond",
            "acceptBurst",
            "moveStreamsAbove",
            "loadReportSeconds",
            "leafLifetime",
            "renewExpiredFor",
            "keepIssuance",
            "root",
            "kubernetes",
            "webhook",
            "injection",
            "log",
        ],
        errors,
    );
    let data_dir = PathBuf::from(data_dir?.value);
    Some(Config {
        name: name?,
        admin_socket: admin_socket.map_or_else(
            || data_dir.join("admin.sock"),
            |spanned| PathBuf::from(spanned.value),
        ),
        data_dir,
        secrets: PathBuf::from(secrets?.value),
        trust_domain: trust_domain?,
        listen,
        advertise: advertised?.advertise,
        peers: bootstrap.peers,
        bootstrap_expect: bootstrap.expect,
        peers_are_members: bootstrap.peers_are_members,
        join_token_file: bootstrap.join_token_file,
        snapshot_every: snapshots.0,
        keep_log: snapshots.1,
        accept_per_second,
        accept_burst,
        move_streams_above,
        load_report_seconds,
        leaf_lifetime_seconds: leaf_lifetime.as_secs(),
        renew_expired_for_seconds: renew_expired_for.as_secs(),
        keep_issuance_seconds: keep_issuance.as_secs(),
        root,
        kubernetes,
        webhook,
        injection,
        log,
    })
}

pub(super) fn validate_trust_domain(
    Spanned { field, line, value }: Spanned<String>,
    errors: &mut ConfigErrors,
) -> Option<String> {
    let is_allowed =
        |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '-' | '_');
    if value.len() <= MAX_TRUST_DOMAIN_LEN && value.chars().all(is_allowed) {
        return Some(value);
    }
    errors.add(
        field,
        line,
        format!("`{value}` is not a valid trust domain: use a–z, 0–9, `.`, `-` and `_`, for example `mesh.example.com`"),
    );
    None
}

fn read_listen(file: &mut FieldReader, errors: &mut ConfigErrors) -> ListenAddresses {
    let mut fields = file.section("listen", errors);
    let mut read_address = |name: &str, port: u16| {
        let configured = fields.string(name, errors);
        let line = configured.as_ref().map_or(0, |spanned| spanned.line);
        (
            name.to_owned(),
            line,
            socket_address(configured, port, errors),
        )
    };
    let addresses = [
        read_address("xds", ports::XDS),
        read_address("peers", ports::PEERS),
        read_address("admin", ports::ADMIN),
        read_address("health", ports::HEALTH),
    ];
    fields.finish(&["xds", "peers", "admin", "health"], errors);
    for (index, (name, line, address)) in addresses.iter().enumerate() {
        for (other, _, used) in &addresses[..index] {
            if overlaps(*address, *used) {
                errors.add(
                    format!("listen.{name}"),
                    *line,
                    format!(
                        "is {address}, which listen.{other} already uses; give each its own port"
                    ),
                );
            }
        }
    }
    ListenAddresses {
        xds: addresses[0].2,
        peers: addresses[1].2,
        admin: addresses[2].2,
        health: addresses[3].2,
    }
}

pub(super) fn overlaps(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() != 0
        && a.port() == b.port()
        && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}

pub(super) fn socket_address(
    configured: Option<Spanned<String>>,
    port: u16,
    errors: &mut ConfigErrors,
) -> SocketAddr {
    let wildcard = SocketAddr::new(IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED), port);
    let Some(Spanned { field, line, value }) = configured else {
        return wildcard;
    };
    let literal = value.replacen("localhost", "127.0.0.1", 1);
    if let Ok(address) = literal.parse::<SocketAddr>() {
        return address;
    }
    if let Ok(ip) = literal.trim_matches(['[', ']']).parse::<IpAddr>() {
        return SocketAddr::new(ip, port);
    }
    errors.add(
        field,
        line,
        format!("`{value}` is not a valid listen address; use, for example, `0.0.0.0:{port}` or `[::1]:{port}`"),
    );
    wildcard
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
    errors: &mut ConfigErrors,
) -> BootstrapConfig {
    let peers = file.strings("peers", errors);
    let expect = file.number("bootstrapExpect", errors);
    let token = file.string("joinTokenFile", errors);
    let mut addresses = Vec::new();
    let mut peers_are_members = false;
    if let Some(Spanned { field, line, value }) = peers {
        for (index, peer) in value.into_iter().enumerate() {
            let spanned = Spanned {
                field: format!("{field}[{index}]"),
                line,
                value: peer,
            };
            addresses.extend(naming::validate_host_port(spanned, errors));
        }
    } else if let Some(Spanned { value, .. }) = &expect {
        let derived = derive_peers(*value);
        peers_are_members = derived.is_some();
        addresses.extend(derived.into_iter().flatten());
    }
    let (expect_line, expect) =
        expect.map_or((0, None), |spanned| (spanned.line, Some(spanned.value)));
    match (expect, &token) {
        (Some(1..), Some(token)) => errors.add(
            "joinTokenFile",
            token.line,
            "conflicts with bootstrapExpect: a controller either bootstraps a cluster or joins one; remove one of the two",
        ),
        (None | Some(0), None) => errors.add(
            "bootstrapExpect",
            expect_line,
            "is missing: set the number of controllers that bootstrap the cluster (1, 3 or 5), or set joinTokenFile to join an existing cluster",
        ),
        (Some(expect), None) if expect > 9 || expect % 2 == 0 => errors.add(
            "bootstrapExpect",
            expect_line,
            format!("is {expect}; use 1, 3 or 5: an even number tolerates no more failures than the odd number below it"),
        ),
        (Some(expect), None) if expect > 1 && (addresses.len() as u64) + 1 < expect => errors.add(
            "peers",
            expect_line,
            format!("lists {} of the controllers, but bootstrapExpect is {expect}; list all of them", addresses.len()),
        ),
        (None | Some(0), Some(token)) if addresses.is_empty() => errors.add(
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
        join_token_file: token.map(|spanned| PathBuf::from(spanned.value)),
    }
}

fn read_snapshots(file: &mut FieldReader, errors: &mut ConfigErrors) -> (u64, u64) {
    let every = file.number("snapshotEvery", errors);
    let keep = file.number("keepLog", errors);
    if let Some(Spanned {
        field,
        line,
        value: 0,
    }) = &every
    {
        errors.add(
            field.clone(),
            *line,
            format!("must be 1 or more; omit it for the default of {SNAPSHOT_EVERY}"),
        );
    }
    let every = every.map_or(SNAPSHOT_EVERY, |spanned| spanned.value);
    // If only `snapshotEvery` is lowered, retain half of it, as the defaults do.
    let keep = keep.map_or_else(|| KEEP_LOG.min(every / 2), |spanned| spanned.value);
    (every, keep)
}

/// Reads a positive integer.
fn read_count(
    file: &mut FieldReader,
    name: &'static str,
    default: u32,
    errors: &mut ConfigErrors,
) -> u32 {
    let Some(Spanned { field, line, value }) = file.number(name, errors) else {
        return default;
    };
    match u32::try_from(value) {
        Ok(value @ 1..) => value,
        _ => {
            let text =
                format!("is {value}; use 1 or more, or omit it for the default of {default}");
            errors.add(field, line, text);
            default
        }
    }
}

fn read_load_report_seconds(file: &mut FieldReader, errors: &mut ConfigErrors) -> u64 {
    let Some(Spanned { field, line, value }) = file.number("loadReportSeconds", errors) else {
        return LOAD_REPORT_SECONDS;
    };
    if LOAD_REPORT_RANGE.contains(&value) {
        return value;
    }
    let (min, max) = LOAD_REPORT_RANGE.into_inner();
    let text = format!(
        "is {value}; use {min} to {max}, or omit it for the default of {LOAD_REPORT_SECONDS}"
    );
    errors.add(field, line, text);
    LOAD_REPORT_SECONDS
}

/// Reads a duration within a range. `range_text` describes the range in error messages.
fn read_duration(
    file: &mut FieldReader,
    name: &'static str,
    (default, range, range_text): (Duration, RangeInclusive<Duration>, &str),
    errors: &mut ConfigErrors,
) -> Duration {
    let Some(Spanned { field, line, value }) = file.string(name, errors) else {
        return default;
    };
    let parsed = crate::manifest::duration::parse_setting(&value);
    let message = match parsed {
        Some(duration) if range.contains(&duration) => return duration,
        Some(_) => format!("`{value}` is out of range; use {range_text}"),
        None => format!("`{value}` is not a duration; use, for example, `90m`, `24h` or `7d`"),
    };
    errors.add(field, line, message);
    default
}

fn read_root(file: &mut FieldReader, errors: &mut ConfigErrors) -> Option<RootFiles> {
    let mut fields = file.section("root", errors);
    if fields.is_empty() {
        return None;
    }
    let certificate = fields.required(
        "certificate",
        "set it to the PEM file of the root certificate",
        errors,
    );
    let key = fields.required(
        "key",
        "set it to the PEM file of the root key (PKCS#8, P-256)",
        errors,
    );
    fields.finish(&["certificate", "key"], errors);
    Some(RootFiles {
        certificate: PathBuf::from(certificate?.value),
        key: PathBuf::from(key?.value),
    })
}

fn read_kubernetes(file: &mut FieldReader, errors: &mut ConfigErrors) -> Option<KubernetesConfig> {
    let mut fields = file.section("kubernetes", errors);
    if fields.is_empty() {
        return None;
    }
    let kubeconfig = fields.string("kubeconfig", errors);
    let credentials = fields.string("credentials", errors);
    fields.finish(&["kubeconfig", "credentials"], errors);
    match (kubeconfig, credentials) {
        (Some(spanned), None) => Some(KubernetesConfig {
            kubeconfig: Some(PathBuf::from(spanned.value)),
        }),
        (None, Some(spanned)) if spanned.value == POD_CREDENTIALS => {
            Some(KubernetesConfig { kubeconfig: None })
        }
        (None, Some(Spanned { field, line, value })) => {
            errors.add(
                field,
                line,
                format!(
                    "`{value}` is not supported; use `{POD_CREDENTIALS}`, or set `kubeconfig` instead"
                ),
            );
            None
        }
        (Some(_), Some(Spanned { field, line, .. })) => {
            errors.add(
                field,
                line,
                "conflicts with `kubeconfig`; remove one of the two",
            );
            None
        }
        (None, None) => None,
    }
}

fn read_log(file: &mut FieldReader, errors: &mut ConfigErrors) -> LogConfig {
    let mut fields = file.section("log", errors);
    let level = fields.string("level", errors);
    let format = fields.string("format", errors);
    fields.finish(&["level", "format"], errors);
    if let Some(Spanned { field, line, value }) = &level
        && let Err(error) = check_level(value)
    {
        errors.add(field.clone(), *line, error.to_string());
    }
    let format = match format {
        None => LogFormat::Text,
        Some(Spanned { value, .. }) if value == "text" => LogFormat::Text,
        Some(Spanned { value, .. }) if value == "json" => LogFormat::Json,
        Some(Spanned { field, line, value }) => {
            errors.add(
                field,
                line,
                format!("`{value}` is not a log format; use `text` or `json`"),
            );
            LogFormat::Text
        }
    };
    LogConfig {
        level: level.map_or_else(|| "info".to_owned(), |spanned| spanned.value),
        format,
    }
}
