//! From the file's text to a `Config`: defaults, checks of each field, and checks between fields.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::naming;
use super::reader::{At, Fields, Mistakes};
use super::{Config, Kubernetes, Listen, Log, Mistake, RootFiles, admission, ports};
use crate::telemetry::{LogFormat, check_level};

/// Entries between snapshots, as etcd has it.
const SNAPSHOT_EVERY: u64 = 10_000;
/// Entries kept behind a snapshot, as etcd has it.
const KEEP_LOG: u64 = 5_000;
/// A leaf lives a day unless configured: about nine hours without any controller are then survivable.
const LEAF_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Below the least, renewals alone would be a load, and a controller that restarts would cost certificates. An issuer lives 72 h and is
/// renewed after 24: a leaf that could outlive what is left would be cut short always.
const LEAF_LIFETIME_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(48 * 3600);
/// A host may sleep over a weekend, and controllers may be away for one.
const RENEW_EXPIRED_FOR: Duration = Duration::from_secs(72 * 3600);
/// For as long the key on a disk that was thrown away is still good for something, and revocations are kept.
const RENEW_EXPIRED_RANGE: RangeInclusive<Duration> =
    Duration::ZERO..=Duration::from_secs(30 * 24 * 3600);
/// Who had a certificate three months ago is still asked at times. A mesh of a thousand workloads makes some 2,000 a day, 100 MB in that time.
const KEEP_ISSUANCE: Duration = Duration::from_secs(90 * 24 * 3600);
/// Ten years are more than anybody keeps; for less than an hour nobody would have seen them.
const KEEP_ISSUANCE_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(3600)..=Duration::from_secs(87_600 * 3600);
/// New connections of sidecars a second: a handshake is half a millisecond of CPU, so a storm of them leaves most of a core to the rest.
const ACCEPT_PER_SECOND: u32 = 500;
/// New connections that may come at once after a quiet time.
const ACCEPT_BURST: u32 = 1_000;
/// How the API server is called from a pod: as its service account.
const POD_CREDENTIALS: &str = "pod";
/// Streams above the mean, and a fifth of it: a move costs a handshake, and what a few more cost a controller cannot be measured.
const MOVE_STREAMS_ABOVE: u32 = 10;
/// Clients report what they counted of their calls so often, in seconds: a rate over a minute is then of six reports.
const LOAD_REPORT_SECONDS: u64 = 10;
/// More often gRPC does not report; more seldom the usual window of a minute would be of one report.
const LOAD_REPORT_RANGE: RangeInclusive<u64> = 1..=60;
/// SPIFFE-ID, section 2.1.
const MAX_TRUST_DOMAIN: usize = 255;

/// Checks a file's text. All mistakes come back together.
pub fn resolve(text: &str) -> Result<Config, Vec<Mistake>> {
    let host = naming::host_name();
    resolve_on(&host, text)
}

/// The same on a host of this name.
pub(super) fn resolve_on(host: &str, text: &str) -> Result<Config, Vec<Mistake>> {
    resolve_with(text, |file, mistakes| read(file, host, mistakes))
}

/// What a reader makes of a file's text, or every mistake that it has found.
pub(super) fn resolve_with<T>(
    text: &str,
    read: impl FnOnce(Fields, &mut Mistakes) -> Option<T>,
) -> Result<T, Vec<Mistake>> {
    let root = xds_api::yaml::parse_one(text).map_err(|error| {
        vec![Mistake {
            field: String::new(),
            line: error.position.line.into(),
            text: format!("is not valid YAML: {}", error.kind),
        }]
    })?;
    let mut mistakes = Mistakes::default();
    let resolved = read(Fields::of_file(&root, &mut mistakes), &mut mistakes);
    match resolved {
        Some(resolved) if mistakes.0.is_empty() => Ok(resolved),
        _ => {
            mistakes
                .0
                .sort_by_key(|mistake| (mistake.line, mistake.field.clone()));
            Err(mistakes.0)
        }
    }
}

fn read(mut file: Fields, host: &str, mistakes: &mut Mistakes) -> Option<Config> {
    let name = naming::read_name(&mut file, host, mistakes);
    let data_dir = file.required(
        "dataDir",
        "set it to the directory for the Raft log, the database and snapshots",
        mistakes,
    );
    let secrets = file.required(
        "secrets",
        "set it to the directory that `maille-controller init` created",
        mistakes,
    );
    let trust_domain = file.required("trustDomain", "for example `mesh.example.com`", mistakes);
    let trust_domain = trust_domain.and_then(|domain| checked_trust_domain(domain, mistakes));
    let listen = read_listen(&mut file, mistakes);
    let place = naming::read_advertise(&mut file, name.as_deref(), &listen, mistakes);
    let admin_socket = file.text("adminSocket", mistakes);
    let numbered =
        |expect| naming::numbered_peers(name.as_deref()?, place.as_ref()?, &listen, expect);
    let founding = read_founding(&mut file, numbered, mistakes);
    let snapshots = read_snapshots(&mut file, mistakes);
    let accept_per_second = read_count(&mut file, "acceptPerSecond", ACCEPT_PER_SECOND, mistakes);
    let accept_burst = read_count(&mut file, "acceptBurst", ACCEPT_BURST, mistakes);
    let move_streams_above =
        read_count(&mut file, "moveStreamsAbove", MOVE_STREAMS_ABOVE, mistakes);
    let load_report_seconds = read_load_report_seconds(&mut file, mistakes);
    let leaf_lifetime = read_duration(
        &mut file,
        "leafLifetime",
        (LEAF_LIFETIME, LEAF_LIFETIME_RANGE, "1m to 48h"),
        mistakes,
    );
    let renew_expired_for = read_duration(
        &mut file,
        "renewExpiredFor",
        (RENEW_EXPIRED_FOR, RENEW_EXPIRED_RANGE, "0s to 720h"),
        mistakes,
    );
    let keep_issuance = read_duration(
        &mut file,
        "keepIssuance",
        (KEEP_ISSUANCE, KEEP_ISSUANCE_RANGE, "1h to 87600h"),
        mistakes,
    );
    let root = read_root(&mut file, mistakes);
    let kubernetes = read_kubernetes(&mut file, mistakes);
    let webhook = admission::read_webhook(&mut file, &listen, kubernetes.is_some(), mistakes);
    let injection = admission::read_injection(&mut file, webhook.is_some(), mistakes);
    let log = read_log(&mut file, mistakes);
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
        mistakes,
    );
    let data_dir = PathBuf::from(data_dir?.value);
    Some(Config {
        name: name?,
        admin_socket: admin_socket
            .map_or_else(|| data_dir.join("admin.sock"), |at| PathBuf::from(at.value)),
        data_dir,
        secrets: PathBuf::from(secrets?.value),
        trust_domain: trust_domain?,
        listen,
        advertise: place?.advertise,
        peers: founding.peers,
        bootstrap_expect: founding.expect,
        peers_are_members: founding.peers_are_members,
        join_token_file: founding.join_token_file,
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

pub(super) fn checked_trust_domain(
    At { field, line, value }: At<String>,
    mistakes: &mut Mistakes,
) -> Option<String> {
    let fits =
        |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '-' | '_');
    if value.len() <= MAX_TRUST_DOMAIN && value.chars().all(fits) {
        return Some(value);
    }
    mistakes.add(
        field,
        line,
        format!("`{value}` is not a valid trust domain: use a–z, 0–9, `.`, `-` and `_`, for example `mesh.example.com`"),
    );
    None
}

fn read_listen(file: &mut Fields, mistakes: &mut Mistakes) -> Listen {
    let mut fields = file.fields("listen", mistakes);
    let mut one = |name: &str, port: u16| {
        let given = fields.text(name, mistakes);
        let line = given.as_ref().map_or(0, |at| at.line);
        (name.to_owned(), line, socket_address(given, port, mistakes))
    };
    let all = [
        one("xds", ports::XDS),
        one("peers", ports::PEERS),
        one("admin", ports::ADMIN),
        one("health", ports::HEALTH),
    ];
    fields.finish(&["xds", "peers", "admin", "health"], mistakes);
    for (place, (name, line, address)) in all.iter().enumerate() {
        for (other, _, taken) in &all[..place] {
            if overlap(*address, *taken) {
                mistakes.add(
                    format!("listen.{name}"),
                    *line,
                    format!(
                        "is {address}, which listen.{other} already uses; give each its own port"
                    ),
                );
            }
        }
    }
    Listen {
        xds: all[0].2,
        peers: all[1].2,
        admin: all[2].2,
        health: all[3].2,
    }
}

pub(super) fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() != 0
        && one.port() == other.port()
        && (one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified())
}

pub(super) fn socket_address(
    given: Option<At<String>>,
    port: u16,
    mistakes: &mut Mistakes,
) -> SocketAddr {
    let anywhere = SocketAddr::new(IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED), port);
    let Some(At { field, line, value }) = given else {
        return anywhere;
    };
    let literal = value.replacen("localhost", "127.0.0.1", 1);
    if let Ok(address) = literal.parse::<SocketAddr>() {
        return address;
    }
    if let Ok(ip) = literal.trim_matches(['[', ']']).parse::<IpAddr>() {
        return SocketAddr::new(ip, port);
    }
    mistakes.add(
        field,
        line,
        format!("`{value}` is not a valid listen address; use, for example, `0.0.0.0:{port}` or `[::1]:{port}`"),
    );
    anywhere
}

/// How the cluster comes about, and who is in it.
struct Founding {
    peers: Vec<String>,
    peers_are_members: bool,
    expect: u32,
    join_token_file: Option<PathBuf>,
}

/// `numbered` names as many controllers as it is told, where they can be named without being written.
fn read_founding(
    file: &mut Fields,
    numbered: impl Fn(u64) -> Option<Vec<String>>,
    mistakes: &mut Mistakes,
) -> Founding {
    let peers = file.texts("peers", mistakes);
    let expect = file.number("bootstrapExpect", mistakes);
    let token = file.text("joinTokenFile", mistakes);
    let mut checked = Vec::new();
    let mut peers_are_members = false;
    if let Some(At { field, line, value }) = peers {
        for (place, peer) in value.into_iter().enumerate() {
            let at = At {
                field: format!("{field}[{place}]"),
                line,
                value: peer,
            };
            checked.extend(naming::host_port(at, mistakes));
        }
    } else if let Some(At { value, .. }) = &expect {
        let named = numbered(*value);
        peers_are_members = named.is_some();
        checked.extend(named.into_iter().flatten());
    }
    let (expect_line, expect) = expect.map_or((0, None), |at| (at.line, Some(at.value)));
    match (expect, &token) {
        (Some(1..), Some(token)) => mistakes.add(
            "joinTokenFile",
            token.line,
            "conflicts with bootstrapExpect: a controller either bootstraps a cluster or joins one; remove one of the two",
        ),
        (None | Some(0), None) => mistakes.add(
            "bootstrapExpect",
            expect_line,
            "is missing: set the number of controllers that bootstrap the cluster (1, 3 or 5), or set joinTokenFile to join an existing cluster",
        ),
        (Some(expect), None) if expect > 9 || expect % 2 == 0 => mistakes.add(
            "bootstrapExpect",
            expect_line,
            format!("is {expect}; use 1, 3 or 5: an even number tolerates no more failures than the odd number below it"),
        ),
        (Some(expect), None) if expect > 1 && (checked.len() as u64) + 1 < expect => mistakes.add(
            "peers",
            expect_line,
            format!("lists {} of the controllers, but bootstrapExpect is {expect}; list all of them", checked.len()),
        ),
        (None | Some(0), Some(token)) if checked.is_empty() => mistakes.add(
            "peers",
            token.line,
            "is empty: list the peer address of at least one controller of the cluster to join",
        ),
        _ => {}
    }
    Founding {
        peers: checked,
        peers_are_members,
        expect: expect.unwrap_or(0).try_into().unwrap_or(u32::MAX),
        join_token_file: token.map(|at| PathBuf::from(at.value)),
    }
}

fn read_snapshots(file: &mut Fields, mistakes: &mut Mistakes) -> (u64, u64) {
    let every = file.number("snapshotEvery", mistakes);
    let keep = file.number("keepLog", mistakes);
    if let Some(At {
        field,
        line,
        value: 0,
    }) = &every
    {
        mistakes.add(
            field.clone(),
            *line,
            format!("must be 1 or more; omit it for the default of {SNAPSHOT_EVERY}"),
        );
    }
    let every = every.map_or(SNAPSHOT_EVERY, |at| at.value);
    // Where only `snapshotEvery` was lowered, keeping half of it keeps the default's proportion.
    let keep = keep.map_or_else(|| KEEP_LOG.min(every / 2), |at| at.value);
    (every, keep)
}

/// A number of at least one.
fn read_count(file: &mut Fields, name: &'static str, default: u32, mistakes: &mut Mistakes) -> u32 {
    let Some(At { field, line, value }) = file.number(name, mistakes) else {
        return default;
    };
    match u32::try_from(value) {
        Ok(value @ 1..) => value,
        _ => {
            let text =
                format!("is {value}; use 1 or more, or omit it for the default of {default}");
            mistakes.add(field, line, text);
            default
        }
    }
}

fn read_load_report_seconds(file: &mut Fields, mistakes: &mut Mistakes) -> u64 {
    let Some(At { field, line, value }) = file.number("loadReportSeconds", mistakes) else {
        return LOAD_REPORT_SECONDS;
    };
    if LOAD_REPORT_RANGE.contains(&value) {
        return value;
    }
    let (least, most) = LOAD_REPORT_RANGE.into_inner();
    let text = format!(
        "is {value}; use {least} to {most}, or omit it for the default of {LOAD_REPORT_SECONDS}"
    );
    mistakes.add(field, line, text);
    LOAD_REPORT_SECONDS
}

/// A duration in a range, which `spoken` says in words.
fn read_duration(
    file: &mut Fields,
    name: &'static str,
    (default, range, spoken): (Duration, RangeInclusive<Duration>, &str),
    mistakes: &mut Mistakes,
) -> Duration {
    let Some(At { field, line, value }) = file.text(name, mistakes) else {
        return default;
    };
    let parsed = crate::manifest::duration::of_setting(&value);
    let wrong = match parsed {
        Some(span) if range.contains(&span) => return span,
        Some(_) => format!("`{value}` is out of range; use {spoken}"),
        None => format!("`{value}` is not a duration; use, for example, `90m`, `24h` or `7d`"),
    };
    mistakes.add(field, line, wrong);
    default
}

fn read_root(file: &mut Fields, mistakes: &mut Mistakes) -> Option<RootFiles> {
    let mut fields = file.fields("root", mistakes);
    if fields.is_empty() {
        return None;
    }
    let certificate = fields.required(
        "certificate",
        "set it to the PEM file of the root certificate",
        mistakes,
    );
    let key = fields.required(
        "key",
        "set it to the PEM file of the root key (PKCS#8, P-256)",
        mistakes,
    );
    fields.finish(&["certificate", "key"], mistakes);
    Some(RootFiles {
        certificate: PathBuf::from(certificate?.value),
        key: PathBuf::from(key?.value),
    })
}

fn read_kubernetes(file: &mut Fields, mistakes: &mut Mistakes) -> Option<Kubernetes> {
    let mut fields = file.fields("kubernetes", mistakes);
    if fields.is_empty() {
        return None;
    }
    let kubeconfig = fields.text("kubeconfig", mistakes);
    let credentials = fields.text("credentials", mistakes);
    fields.finish(&["kubeconfig", "credentials"], mistakes);
    match (kubeconfig, credentials) {
        (Some(at), None) => Some(Kubernetes {
            kubeconfig: Some(PathBuf::from(at.value)),
        }),
        (None, Some(at)) if at.value == POD_CREDENTIALS => Some(Kubernetes { kubeconfig: None }),
        (None, Some(At { field, line, value })) => {
            mistakes.add(
                field,
                line,
                format!(
                    "`{value}` is not supported; use `{POD_CREDENTIALS}`, or set `kubeconfig` instead"
                ),
            );
            None
        }
        (Some(_), Some(At { field, line, .. })) => {
            mistakes.add(
                field,
                line,
                "conflicts with `kubeconfig`; remove one of the two",
            );
            None
        }
        (None, None) => None,
    }
}

fn read_log(file: &mut Fields, mistakes: &mut Mistakes) -> Log {
    let mut fields = file.fields("log", mistakes);
    let level = fields.text("level", mistakes);
    let format = fields.text("format", mistakes);
    fields.finish(&["level", "format"], mistakes);
    if let Some(At { field, line, value }) = &level
        && let Err(refusal) = check_level(value)
    {
        mistakes.add(field.clone(), *line, refusal.to_string());
    }
    let format = match format {
        None => LogFormat::Text,
        Some(At { value, .. }) if value == "text" => LogFormat::Text,
        Some(At { value, .. }) if value == "json" => LogFormat::Json,
        Some(At { field, line, value }) => {
            mistakes.add(
                field,
                line,
                format!("`{value}` is not a log format; use `text` or `json`"),
            );
            LogFormat::Text
        }
    };
    Log {
        level: level.map_or_else(|| "info".to_owned(), |at| at.value),
        format,
    }
}
