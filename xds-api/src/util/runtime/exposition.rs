//! Content negotiation between the two text formats for metrics.

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns the content type and the body for a client's `Accept` header. `text` is in OpenMetrics,
/// which only a client that asks for it gets.
pub fn negotiate(accept: &[u8], text: String) -> (&'static str, String) {
    if String::from_utf8_lossy(accept).contains("application/openmetrics-text") {
        (OPENMETRICS, text)
    } else {
        (PROMETHEUS, to_prometheus(&text))
    }
}

/// Converts the metadata. Prometheus' format names a family like its samples, and has no `info`.
fn to_prometheus(text: &str) -> String {
    let (mut converted, mut help) = (String::with_capacity(text.len()), "");
    for line in text.lines() {
        let metadata = |prefix: &str| line.strip_prefix(prefix)?.split_once(' ');
        if let Some((_, text)) = metadata("# HELP ") {
            help = text;
        } else if let Some((name, kind)) = metadata("# TYPE ") {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                _ => ("", kind),
            };
            converted += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
        } else if !line.starts_with('#') {
            converted.extend([line, "\n"]);
        }
    }
    converted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_asks_gets_openmetrics() {
        let text = "# HELP a Hits.\n# TYPE a counter\na_total 1\n# EOF\n";
        let plain = "# HELP a_total Hits.\n# TYPE a_total counter\na_total 1\n";
        assert_eq!(
            negotiate(b"*/*", text.to_owned()),
            (PROMETHEUS, plain.to_owned())
        );
        let accept = b"application/openmetrics-text;version=1.0.0,*/*;q=0.1";
        assert_eq!(
            negotiate(accept, text.to_owned()),
            (OPENMETRICS, text.to_owned())
        );
    }
}
