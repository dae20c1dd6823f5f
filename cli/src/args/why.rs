//! The arguments of `maille why`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use cli_core::args::resource::{Resource, parse_address};
use serde_json::Value;

/// `maille why`
#[derive(Args, Debug)]
pub struct Why {
    /// The destination, such as http://api.shop/orders, https://shop.example/ or
    /// tcp://db.shop:5432. The scheme is http, https, grpc, tcp or tls. A server may also be
    /// named as other commands print it, such as shop/api:80/orders or shop/deploy/api.
    #[arg(value_name = "URL")]
    pub url: String,
    /// The client: [NAMESPACE/][KIND/]NAME such as deploy/web, a SPIFFE ID, or the IP address of a
    /// client outside the mesh. Without it, the client is outside the mesh.
    #[arg(long, value_name = "CLIENT", value_parser = Sender::parse)]
    pub from: Option<Sender>,
    /// The Gateway that gets the request, as [NAMESPACE/]NAME. By default, an outside client calls
    /// the one that serves the host.
    #[arg(long, value_name = "NAME")]
    pub gateway: Option<String>,
    /// The HTTP method [default: GET, or POST for gRPC]
    #[arg(short = 'X', long, alias = "request", value_name = "METHOD")]
    pub method: Option<String>,
    /// A request header, as 'Name: value'. A real token is verified. Can be repeated.
    #[arg(short = 'H', long = "header", value_name = "HEADER", value_parser = parse_header)]
    pub headers: Vec<(String, String)>,
    /// Assume a valid token with this claim, as NAME=VALUE. A value that is JSON is read as such.
    /// Can be repeated.
    #[arg(long = "claim", value_name = "CLAIM", value_parser = parse_claim)]
    pub claims: Vec<(String, Value)>,
    /// Answer as if this file or directory were applied. `-` is standard input. Can be repeated.
    #[arg(short, long = "filename", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Also read the subdirectories of the directories given with -f.
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// Exit with 1 unless all of the traffic certainly has this result. Only a policy denies: a
    /// request without a route is neither allowed nor denied. Unready endpoints count as ready.
    #[arg(long, value_name = "RESULT")]
    pub expect: Option<Expectation>,
    /// The namespace of names and objects that specify none.
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "NAME"
    )]
    pub namespace: String,
    /// `namespace`, or else the user's default.
    #[arg(skip)]
    pub default_namespace: String,
}

/// The value of `--expect`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Expectation {
    /// The traffic reaches a server.
    Allow,
    /// A policy rejects the traffic.
    Deny,
}

/// The value of `--from`.
#[derive(Clone, Debug)]
pub enum Sender {
    Workload(Resource),
    Identity(String),
    Address(IpAddr),
}

impl Sender {
    fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with("spiffe:") {
            return Ok(Self::Identity(text.to_owned()));
        }
        if let Some(address) = parse_address(text) {
            return Ok(Self::Address(address));
        }
        let resource = Resource::parse_named(text)?;
        Ok(Self::Workload(resource))
    }
}

fn parse_header(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once(':').filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or("expected 'Name: value'")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

fn parse_claim(text: &str) -> Result<(String, Value), String> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or("expected NAME=VALUE, such as sub=ann")?;
    let parsed = serde_json::from_str(value).unwrap_or_else(|_| value.into());
    Ok((name.to_owned(), parsed))
}
