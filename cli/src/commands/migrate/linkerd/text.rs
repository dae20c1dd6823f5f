//! The order of namespaces as a table, and patches as commands.

use cli_core::printer::{Printer, Rows};
use cli_linkerd::order::MigrationStep;
use cli_linkerd::source::SourceId;
use serde_json::{Value, json};

const EVIDENCE: &str = "\
Calls are known from the identities that policies name (policy), from Services named in containers'
environment and arguments (address), and from --edges. Addresses in code, ConfigMaps, Secrets or
Ingresses are not seen: pass the output of `linkerd viz edges deployment -A -o json` with --edges.
Linkerd's own Prometheus and multicluster gateway are not listed; their calls stay plaintext.
";
const DENIALS: &str = "\
A denied call needs an identity. Until both ends have moved, use --audit for Maille, and open the
port in Linkerd as docs/guides/migration.md shows. Any client can then call the server.
";

pub(super) fn order(steps: &[MigrationStep], printer: Printer) -> String {
    if steps.is_empty() {
        return "The input has no workloads in Linkerd, so there is no order of namespaces.\n"
            .into();
    }
    let mut rows = Rows::new([
        "step",
        "namespace",
        "plaintext call",
        "when",
        "denied by",
        "evidence",
    ]);
    let mut has_denials = false;
    for (index, step) in steps.iter().enumerate() {
        let number = (index + 1).to_string();
        let mut head = [number.as_str(), &step.namespace];
        for (calls, when) in [
            (&step.during_restart, "during restart"),
            (&step.plaintext, "afterwards"),
        ] {
            for call in calls {
                let [number, namespace] = std::mem::take(&mut head);
                let parties = format!("{} -> {}", call.client, call.server);
                rows.push([
                    number,
                    namespace,
                    &parties,
                    when,
                    call.denied_by.unwrap_or("-"),
                    &call.evidence.join(","),
                ]);
                has_denials |= call.denied_by.is_some();
            }
        }
        if !head[0].is_empty() {
            rows.push([head[0], head[1], "none known", "-", "-", "-"]);
        }
    }
    let denials = if has_denials { DENIALS } else { "" };
    format!("{}\n{EVIDENCE}{denials}", printer.table(&rows))
}

/// Builds a line for a POSIX shell. `options` select the cluster.
pub(super) fn patch_command(options: &[String], id: &SourceId, operations: &[Value]) -> String {
    let resource = format!("{}.{}", id.kind.to_ascii_lowercase(), id.group);
    let object = format!("{}/{}", resource.trim_end_matches('.'), id.name);
    let patch = json!(operations).to_string();
    let words = ["kubectl"]
        .into_iter()
        .chain(options.iter().map(String::as_str));
    let words = words.chain([
        "patch",
        "-n",
        &id.namespace,
        &object,
        "--type=json",
        "-p",
        &patch,
    ]);
    Vec::from_iter(words.map(quote)).join(" ") + "\n"
}

fn quote(word: &str) -> String {
    if !word.is_empty()
        && word
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "-./=".contains(it))
    {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
