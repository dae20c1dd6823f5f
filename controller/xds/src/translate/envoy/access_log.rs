//! Envoy access log config. Fields have the same names and meanings as in the native proxy
//! (`proxy/core/src/telemetry/access_log`).

use xds_api::envoy::config::accesslog::v3::{AccessLog, access_log};
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::config::core::v3::substitution_format_string::Format;
use xds_api::envoy::config::core::v3::{
    CelExpressionConfig, DataSource, SubstitutionFormatString, TypedExtensionConfig,
};
use xds_api::envoy::extensions::access_loggers::stream::v3::StdoutAccessLog;
use xds_api::envoy::extensions::access_loggers::stream::v3::stdout_access_log::AccessLogFormat;
use xds_api::envoy::extensions::formatter::cel::v3::Cel;
use xds_api::traffic::JWT_PREFIX;

use crate::translate::messages::{extension, pack, string_struct};
use crate::translate::workload::logged_header;
use controller_model::kinds::mesh_settings::access_log::FIELDS;
use controller_model::kinds::{AccessLog as LogFormat, AccessLogs};

/// Fields of both requests and connections. The client address comes from the connection, because a
/// client can forge `x-forwarded-for`.
const COMMON_FIELDS: [(&str, &str); 6] = [
    ("time", "%START_TIME%"),
    ("client", "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS%"),
    ("peer", "%DOWNSTREAM_PEER_URI_SAN%"),
    ("bytes_in", "%BYTES_RECEIVED%"),
    ("bytes_out", "%BYTES_SENT%"),
    ("duration_ms", "%DURATION%"),
];
const HTTP_FIELDS: [(&str, &str); 11] = [
    ("protocol", "%PROTOCOL%"),
    ("method", "%REQ(:METHOD)%"),
    ("host", "%REQ(:AUTHORITY)%"),
    // `RESPONSE_CODE` is 0 if there was no response.
    ("status", "%TYPED_CEL(response.code)%"),
    ("grpc_status", "%GRPC_STATUS(NUMBER)%"),
    ("reason", REASON),
    ("policy", POLICY),
    ("first_byte_ms", "%RESPONSE_DURATION%"),
    ("user_agent", "%REQ(USER-AGENT)%"),
    ("request_id", "%REQ(X-REQUEST-ID)%"),
    ("traceparent", "%REQ(TRACEPARENT)%"),
];
const TCP_FIELDS: [(&str, &str); 3] = [
    ("protocol", "tcp"),
    ("reason", CONNECTION_REASON),
    ("policy", CONNECTION_POLICY),
];
/// Fields of connections that are denied without evaluating any rule.
const DENIED_FIELDS: [(&str, &str); 2] = [("protocol", "tcp"), ("reason", "denied")];
/// Why the response is incomplete or not from the application, named as in the native proxy
/// (`Failure::name`). Envoy-specific failures keep Envoy's name.
const REASON: &str = "%TYPED_CEL(response.code_details == 'via_upstream' ? null \
    : response.code_details.startsWith('rbac_access_denied') ? 'denied' \
    : response.code_details.startsWith('downstream_') ? 'cancelled' \
    : response.code_details.contains('connection_failure') ? 'connect' \
    : response.code_details.startsWith('upstream_reset') ? 'reset' \
    : response.code_details)%";
/// The matching policy. Rules are named `<policy>#<number>`.
const POLICY: &str = "%TYPED_CEL(metadata.filter_metadata['envoy.filters.http.rbac']['enforced_effective_policy_id'].split('#')[0])%";
/// Envoy sets termination details only when an authorization rule closes the connection.
const CONNECTION_REASON: &str = "%TYPED_CEL(has(connection.termination_details) ? 'denied' \
    : upstream.transport_failure_reason != '' ? 'connect' : null)%";
/// The termination details contain the rule in brackets. `none` means that no policy matched.
const CONNECTION_POLICY: &str = "%TYPED_CEL(connection.termination_details.contains('[none]') ? null \
    : connection.termination_details.split('[')[1].split('#')[0])%";

/// Builder for the access log of one port.
pub(super) struct AccessLogBuilder<'a> {
    /// The mesh's choice of fields and headers.
    pub(super) settings: Option<&'a AccessLogs>,
    pub(super) format: LogFormat,
    /// `<namespace>/<workload>:<port>`.
    pub(super) service: String,
    /// `mesh` or `none`.
    pub(super) tls: &'static str,
}

impl AccessLogBuilder<'_> {
    /// Builds the log of HTTP requests. A query shows only the values of the `visible` parameters,
    /// or all values if there is no such list.
    pub(super) fn requests(&self, visible: Option<&[String]>) -> Vec<AccessLog> {
        let url = |attribute: &str| match visible {
            Some(names) => redact_query(attribute, names),
            None => attribute.to_owned(),
        };
        let path = match visible {
            Some(_) => format!("%CEL({})%", url("request.path")),
            None => "%REQ(:PATH)%".to_owned(),
        };
        let mut fields = HTTP_FIELDS.to_vec();
        fields.push(("path", &path));
        let mut headers = Vec::new();
        for name in self.settings.iter().flat_map(|it| &it.headers) {
            let header = logged_header(name);
            let name = literal(&header.name);
            let value = if header.is_hidden {
                "'*'".to_owned()
            } else {
                let value = format!("request.headers['{name}']");
                format!(
                    "({value}.contains('{JWT_PREFIX}') ? '*' : ({}))",
                    url(&value)
                )
            };
            let format = format!("%TYPED_CEL('{name}' in request.headers ? {value} : null)%");
            headers.push((header.field, format));
        }
        fields.extend(
            headers
                .iter()
                .map(|(field, format)| (field.as_str(), format.as_str())),
        );
        let request = format!("%REQ(:METHOD)% {} %PROTOCOL%", quoted(&url("request.path")));
        let suffix = format!(
            "%CEL(response.code)% %BYTES_SENT% \"{}\" \"{}\"",
            quoted(&url("request.headers['referer']")),
            quoted("request.headers['user-agent']")
        );
        self.build(&fields, &request, &suffix)
    }

    /// Builds the log of opaque connections.
    pub(super) fn connections(&self) -> Vec<AccessLog> {
        self.opaque(&TCP_FIELDS)
    }

    /// Builds the log of a filter chain that denies all opaque connections.
    pub(super) fn denied(&self) -> Vec<AccessLog> {
        self.opaque(&DENIED_FIELDS)
    }

    /// Returns whether the JSON format has a field. That of a header needs no entry in `fields`.
    fn has(&self, field: &str) -> bool {
        let chosen = self.settings.map_or(&[][..], |it| &it.fields);
        chosen.is_empty() || !FIELDS.contains(&field) || chosen.iter().any(|it| it == field)
    }

    fn opaque(&self, fields: &[(&str, &str)]) -> Vec<AccessLog> {
        let request = format!("CONNECT {} TCP", self.service);
        self.build(fields, &request, "- %BYTES_SENT% \"-\" \"-\"")
    }

    fn build(&self, fields: &[(&str, &str)], request: &str, suffix: &str) -> Vec<AccessLog> {
        let format = match self.format {
            LogFormat::None => return Vec::new(),
            LogFormat::Json => {
                let port_fields = [("service", self.service.as_str()), ("tls", self.tls)];
                let all = COMMON_FIELDS.iter().chain(fields).chain(&port_fields);
                Format::JsonFormat(string_struct(
                    all.copied().filter(|(name, _)| self.has(name)),
                ))
            }
            LogFormat::Apache => {
                let line = format!(
                    "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT% - %DOWNSTREAM_PEER_URI_SAN% [%START_TIME(%d/%b/%Y:%H:%M:%S %z)%] \"{request}\" {suffix}\n"
                );
                Format::TextFormatSource(DataSource {
                    specifier: Some(Specifier::InlineBytes(line.into())),
                })
            }
        };
        let is_json = matches!(format, Format::JsonFormat(_));
        let format = SubstitutionFormatString {
            format: Some(format),
            // The Apache format writes `-` for a missing value.
            omit_empty_values: is_json,
            formatters: vec![cel_formatter()],
        };
        let log = StdoutAccessLog {
            access_log_format: Some(AccessLogFormat::LogFormat(format)),
        };
        vec![AccessLog {
            name: "maille".to_owned(),
            config_type: Some(access_log::ConfigType::TypedConfig(pack(&log))),
        }]
    }
}

/// Returns the CEL formatter, with string functions enabled.
fn cel_formatter() -> TypedExtensionConfig {
    let config = Cel {
        cel_config: Some(CelExpressionConfig {
            enable_string_functions: true,
        }),
    };
    extension("envoy.formatter.cel", pack(&config))
}

/// Returns an expression for a URL whose query has only the `visible` parameters, followed by `*`.
/// Envoy's CEL has no loops, so it cannot keep the names of the others, as the native proxy does.
fn redact_query(url: &str, visible: &[String]) -> String {
    let mut parts = vec![format!("{url}.split('?')[0]"), "'?'".to_owned()];
    // Every parameter then follows an ampersand.
    let parameters = format!("{url}.replace('?', '&', 1)");
    for name in visible {
        let name = literal(name);
        // Some servers also separate parameters by `;`.
        let value = format!("{parameters}.split('&{name}=')[1].split('&')[0].split(';')[0]");
        parts.push(format!(
            "{parameters}.contains('&{name}=') ? ['{name}=', {value}, '&'].join() : ''"
        ));
    }
    let parts = parts.join(", ");
    format!("({url}.contains('?') ? [{parts}, '*'].join() : {url})")
}

/// Escapes a name, so that it can end neither a CEL string nor a command of Envoy's log format.
fn literal(name: &str) -> String {
    let escape = |c: char| match c {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' | '-' => c.to_string(),
        _ => format!("\\U{:08x}", u32::from(c)),
    };
    name.chars().map(escape).collect()
}

/// Escapes a client-supplied attribute for use in quotes. Envoy would log it verbatim.
fn quoted(attribute: &str) -> String {
    let escapes = r#".replace('\\', '\\\\').replace('"', '\\"').replace('\t', '\\t')"#;
    format!("%CEL({attribute}{escapes})%")
}
