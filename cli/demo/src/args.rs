//! The arguments of `maille dev` and of the hidden commands that it starts.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use cli_core::args::duration;

/// `maille dev`
#[derive(Args, Clone, Debug)]
pub struct Dev {
    /// Run on loopback with explicit listeners, without network namespaces or traffic redirection.
    /// This is the default when not run as root.
    #[arg(long)]
    pub(crate) no_netns: bool,
    /// Also run a copy of every workload behind Envoy [default PATH: target/peers/envoy in the
    /// checkout, otherwise `envoy` from $PATH]
    #[arg(long, value_name = "PATH", num_args = 0..=1, require_equals = true)]
    pub(crate) envoy: Option<Option<PathBuf>>,
    /// A Python interpreter with gRPC installed, for the proxyless gRPC apps that run alongside
    /// `--envoy` [default: target/peers/grpc-venv/bin/python in the checkout]
    #[arg(long, value_name = "PATH", requires = "envoy")]
    pub(crate) grpc: Option<PathBuf>,
    /// With 2, run two small meshes on loopback instead. They peer, and a Service fails over from
    /// one to the other and back.
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=2), conflicts_with_all = ["check", "envoy"])]
    pub(crate) clusters: u8,
    /// Run the end-to-end checks instead of the demo. Exits with 0 if all checks pass, otherwise
    /// with 1.
    #[arg(long)]
    pub(crate) check: bool,
    /// Run only the checks whose name contains this text. Can be repeated.
    #[arg(long, requires = "check", value_name = "TEXT")]
    pub(crate) only: Vec<String>,
    /// How long all controllers stay down in the outage check.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = duration::seconds)]
    pub(crate) outage: u32,
    /// How many times to kill the leader when measuring how long writes are unavailable.
    #[arg(long, default_value_t = 10, value_name = "TIMES")]
    pub(crate) kills: u32,
    /// Number of requests used to measure the weighted route.
    #[arg(long, default_value_t = 10_000, value_name = "REQUESTS")]
    pub(crate) split_requests: u64,
    /// Number of requests used to check each protocol and address family.
    #[arg(long, default_value_t = 200, value_name = "REQUESTS")]
    pub(crate) requests: u64,
    /// Background load during the failover and outage checks, in requests per second.
    #[arg(long, default_value_t = 200, value_name = "RATE")]
    pub(crate) rate: u32,
    /// Directory for the demo's working files [default: target/dev in a checkout, otherwise the
    /// temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    /// Keep the logs and configuration after the demo exits.
    #[arg(long)]
    pub(crate) keep: bool,
    /// Exit after this long, such as 90s, once the demo has started, or has shown its failover. By
    /// default, it runs until Ctrl-C.
    #[arg(long, conflicts_with = "check", value_name = "DURATION", value_parser = duration::seconds)]
    pub(crate) seconds: Option<u32>,
}

/// `maille dev-janitor`: waits for its standard input to close, then cleans up a run, even one that
/// was killed.
#[derive(Args, Debug)]
pub struct DevJanitor {
    /// The run's directory.
    #[arg(long)]
    pub(crate) run: PathBuf,
}

/// `maille dev-app`: the demo applications. They are unaware of the mesh.
#[derive(Args, Debug)]
pub struct DevApp {
    #[command(subcommand)]
    pub app: App,
}

/// The applications.
#[derive(Debug, Subcommand)]
pub enum App {
    /// The web frontend. Each page makes one request to each backend service.
    Web(Web),
    /// The API server. Responds with its name and the request it received, over HTTP/1, HTTP/2 or
    /// WebSocket.
    Api(Api),
    /// The gRPC service.
    Greeter(Server),
    /// The server-speaks-first TCP service.
    Banner(Server),
    /// A client that generates load and counts the results.
    Client(Client),
    /// Capture every packet of a network namespace to a file.
    Capture(Capture),
    /// Fetch one page, with retries.
    Fetch(Fetch),
    /// Run a command as another user.
    As(RunAs),
}

/// `maille dev-app fetch`
#[derive(Args, Debug)]
pub struct Fetch {
    /// host:port.
    #[arg(long)]
    pub(crate) address: String,
    /// The path.
    #[arg(long)]
    pub(crate) path: String,
    /// How long to retry until the response is 200.
    #[arg(long, default_value = "0s", value_parser = duration::or_seconds)]
    pub(crate) limit: Duration,
}

/// `maille dev-app as`
#[derive(Args, Debug)]
pub struct RunAs {
    /// The user and group.
    #[arg(long)]
    pub(crate) uid: u32,
    /// The program and its arguments.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
}

/// A server.
#[derive(Args, Clone, Debug)]
pub struct Server {
    /// Listen address. Can be repeated.
    #[arg(long, required = true)]
    pub(crate) listen: Vec<SocketAddr>,
    /// The name that the server reports in its responses.
    #[arg(long)]
    pub(crate) name: String,
}

/// The API.
#[derive(Args, Debug)]
pub struct Api {
    #[command(flatten)]
    pub(crate) server: Server,
    /// An additional listen address that serves the application's own TLS.
    #[arg(long, requires = "certificate")]
    pub(crate) secure: Option<SocketAddr>,
    /// The certificate and key for --secure (PEM).
    #[arg(long)]
    pub(crate) certificate: Option<PathBuf>,
}

/// The web frontend.
#[derive(Args, Debug)]
pub struct Web {
    #[command(flatten)]
    pub(crate) server: Server,
    /// host:port of the API.
    #[arg(long)]
    pub(crate) api: String,
    /// host:port of the gRPC service.
    #[arg(long)]
    pub(crate) greeter: String,
    /// host:port of the server-first TCP service.
    #[arg(long)]
    pub(crate) banner: String,
}

/// The protocol of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    Http1,
    Http2,
    Grpc,
    #[value(name = "grpc-stream")]
    GrpcStream,
    Websocket,
    Banner,
    /// HTTP/1 over the application's own TLS.
    Tls,
}

/// An address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Family {
    V4,
    V6,
}

/// A client.
#[derive(Args, Clone, Debug)]
pub struct Client {
    /// The protocol to use.
    #[arg(long, value_enum)]
    pub(crate) protocol: Protocol,
    /// Target host:port. `{}` is replaced with the request number.
    #[arg(long)]
    pub(crate) target: String,
    /// The certificate that the server's own TLS must present (PEM).
    #[arg(long, required_if_eq("protocol", "tls"))]
    pub(crate) trust: Option<PathBuf>,
    /// Connect only to addresses of this family, if the name resolves to both.
    #[arg(long, value_enum)]
    pub(crate) family: Option<Family>,
    /// The path of requests.
    #[arg(long, default_value = "/")]
    pub(crate) path: String,
    /// A header of requests, `name: value`.
    #[arg(long)]
    pub(crate) header: Vec<String>,
    /// The body of every request.
    #[arg(long, default_value = "hello")]
    pub(crate) body: String,
    /// Requests per second across all connections. `0.1` is one every ten seconds; 0 is unlimited.
    #[arg(long, default_value_t = 0.0)]
    pub(crate) rate: f64,
    /// Exit after this many requests. By default, exit when standard input closes.
    #[arg(long)]
    pub(crate) count: Option<u64>,
    /// Connections, each with one request at a time.
    #[arg(long, default_value_t = 4)]
    pub(crate) connections: u32,
    /// A new connection for every request.
    #[arg(long)]
    pub(crate) reconnect: bool,
    /// Print a line of counts every second.
    #[arg(long)]
    pub(crate) progress: bool,
}

/// A packet capture.
#[derive(Args, Debug)]
pub struct Capture {
    /// The output file, in pcap format.
    #[arg(long)]
    pub(crate) file: PathBuf,
}
