//! The filters of traffic statistics and taps.

use clap::Args;
use xds_api::maille::v1::tap_filter::StatusRange;
use xds_api::traffic::GRPC_STATUS_NAMES;

use super::resource::Resource;

/// The flags that select the two ends of traffic.
#[derive(Args, Clone, Debug)]
pub struct PeerArgs {
    /// Show only traffic from this resource: [NAMESPACE/][KIND/]NAME, such as `deploy/web`,
    /// `shop/web` or `ns/shop`, or a DNS name, an IP address or a SPIFFE ID.
    #[arg(long, value_name = "RESOURCE", value_parser = Resource::parse_named)]
    pub from: Option<Resource>,
    /// Show only traffic to this resource, in the same form. Without a kind, a Service comes
    /// before a workload.
    #[arg(long, value_name = "RESOURCE", value_parser = Resource::parse_named)]
    pub to: Option<Resource>,
}

/// One value of `--status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusFilter {
    Http(StatusRange),
    Grpc(u32),
    /// Any failure.
    Error,
}

impl StatusFilter {
    /// Parses `503`, `5xx`, `UNAVAILABLE` or `error`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_uppercase();
        let class = text
            .strip_suffix("XX")
            .and_then(|it| it.parse::<u32>().ok());
        let grpc = (0..).zip(GRPC_STATUS_NAMES).find(|(_, name)| *name == text);
        let range = |min, max| Ok(Self::Http(StatusRange { min, max }));
        match (text.parse(), class, grpc) {
            (Ok(status @ 100..=599), ..) => range(status, status),
            (_, Some(class @ 1..=5), _) => range(class * 100, class * 100 + 99),
            (.., Some((code, _))) => Ok(Self::Grpc(code)),
            _ if text == "ERROR" => Ok(Self::Error),
            _ => Err(
                "use an HTTP status (503), a class (5xx), a gRPC status (UNAVAILABLE) or `error`"
                    .to_owned(),
            ),
        }
    }
}

/// Checks a path prefix.
pub fn parse_path(text: &str) -> Result<String, String> {
    if text.starts_with('/') && !text.contains('?') {
        Ok(text.to_owned())
    } else {
        Err("a path starts with `/` and has no query".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_a_code_a_class_or_a_grpc_name() {
        let http = |min, max| Some(StatusFilter::Http(StatusRange { min, max }));
        for (text, expected) in [
            ("503", http(503, 503)),
            ("4xx", http(400, 499)),
            ("unavailable", Some(StatusFilter::Grpc(14))),
            ("error", Some(StatusFilter::Error)),
            ("14", None),
            ("9xx", None),
            ("", None),
        ] {
            assert_eq!(StatusFilter::parse(text).ok(), expected, "{text}");
        }
    }
}
