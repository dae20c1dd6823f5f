//! `maille migrate linkerd`: reads the input, and prints the results of [`cli_linkerd`].

mod sources;
mod text;

use std::collections::BTreeSet;

use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::Kubernetes;
use cli_core::printer::{Printer, Rows, eprint, one_line};
use cli_linkerd::input::{CONFIG_MAP, LinkerdInput};
use cli_linkerd::order;
use cli_linkerd::output::{Migration, is_generated};
use cli_linkerd::source::{POLICY_GROUP, SourceId, SourceObject};
use controller_ingress::Finding;
use serde::Serialize;
use serde_json::{Value, json};

use super::report::{REFUSED, print_objects, push_findings, verdict};
use crate::args::migrate::MigrateLinkerd;

/// The verdict on one object.
#[derive(Debug, Serialize)]
struct ObjectReport<'a> {
    #[serde(flatten)]
    id: &'a SourceId,
    result: &'static str,
    findings: &'a [Finding],
}

pub(super) async fn run(
    args: &MigrateLinkerd,
    target: &KubernetesArgs,
    printer: Printer,
) -> Outcome {
    let edges = args.edges.as_deref().map(sources::edges).transpose()?;
    let input = read_input(args, target).await?;
    let mut migration = cli_linkerd::translate(&input, false);
    let steps = order::propose(&input, &migration, &edges.unwrap_or_default(), args.audit);
    if args.audit {
        migration = cli_linkerd::translate(&input, true);
    }
    if let Some(namespace) = &input.only_namespace {
        keep_namespace(&mut migration, &input, namespace)?;
    }
    if migration.findings.is_empty() {
        return Err(
            Failure::new(Exit::NotFound, "found no object or annotation of Linkerd")
                .hint("pass files with -f, or search the whole cluster with -A"),
        );
    }
    let mut rows = Rows::new(["namespace", "kind", "name", "result", "details"]);
    let mut reports = Vec::new();
    for (id, findings) in &migration.findings {
        let result = verdict(findings);
        push_findings(
            &mut rows,
            &[&id.namespace, &id.kind, &id.name, result],
            findings,
        );
        reports.push(ObjectReport {
            id,
            result,
            findings,
        });
    }
    let table = printer.table(&rows);
    if args.manifests {
        print_objects(&Vec::from_iter(migration.objects.values()), printer)?;
        eprint(table.trim_end());
    } else if args.patches {
        print_patches(&migration, target, printer)?;
        eprint(table.trim_end());
    } else {
        let report = json!({"objects": reports, "steps": steps});
        printer.text(&report, || {
            format!("{table}\n{}", text::order(&steps, printer))
        })?;
    }
    match reports.iter().filter(|it| it.result == REFUSED).count() {
        0 => Ok(()),
        count => Err(Failure::failed(format!(
            "cannot translate {count} of {} objects",
            reports.len()
        ))
        .hint("change them as the report says; a refused security policy denies its traffic")),
    }
}

/// Returns the objects that `--all-namespaces --manifests` prints.
pub(crate) async fn translate_cluster(cluster: &Kubernetes) -> Outcome<Vec<Value>> {
    let input = LinkerdInput::new(sources::from_cluster(cluster).await?, true);
    let mut input = input.map_err(|message| Failure::new(Exit::Refused, message))?;
    if let Some(domain) = input.installed_trust_domain() {
        input.settings.mesh_trust_domain = domain;
    }
    Ok(cli_linkerd::translate(&input, false)
        .objects
        .into_values()
        .collect())
}

async fn read_input(args: &MigrateLinkerd, target: &KubernetesArgs) -> Outcome<LinkerdInput> {
    let objects = if args.files.is_empty() {
        sources::from_cluster(&Kubernetes::open(target).await?).await?
    } else {
        sources::from_files(args)?
    };
    let input = LinkerdInput::new(objects, args.files.is_empty());
    let mut input = input.map_err(|message| Failure::new(Exit::Refused, message))?;
    if input.is_complete && !args.all_namespaces {
        input.only_namespace = Some(match &args.namespace {
            Some(namespace) => namespace.clone(),
            None => Kubernetes::namespace(target).await?,
        });
    }
    if let Some(policy) = &args.default_policy {
        input.settings.default_policy.clone_from(policy);
    } else if input.settings.values.is_null() {
        eprint(&format!(
            "warning: the input lacks the ConfigMap {CONFIG_MAP}, so Linkerd's defaults apply, \
             which allow all traffic; add it, or pass --default-policy"
        ));
    }
    let has_egress = input
        .of_kind(POLICY_GROUP, "EgressNetwork")
        .next()
        .is_some();
    if has_egress && input.settings.values.is_null() {
        eprint(&format!(
            "warning: assuming the global egress namespace `{}` and Linkerd's default \
             `clusterNetworks`; otherwise, add the ConfigMap {CONFIG_MAP} to the input",
            input.settings.egress_namespace
        ));
    }
    match args
        .trust_domain
        .clone()
        .or_else(|| input.installed_trust_domain())
    {
        Some(domain) => input.settings.mesh_trust_domain = domain,
        None if args.manifests => eprint(&format!(
            "warning: assuming that Maille's trust domain is {}; otherwise, pass --trust-domain",
            input.settings.mesh_trust_domain
        )),
        None => {}
    }
    warn_about_missing_namespaces(&input);
    Ok(input)
}

fn warn_about_missing_namespaces(input: &LinkerdInput) {
    let workloads = input.workloads().into_iter().map(|it| it.object);
    let objects = workloads.chain(input.of_kind(POLICY_GROUP, "Server"));
    let mut missing = BTreeSet::from_iter(objects.map(SourceObject::namespace));
    missing.retain(|it| input.namespace(it).is_none());
    if !missing.is_empty() {
        eprint(&one_line(&format!(
            "warning: add these Namespaces to the input, because they may set a default policy: {}",
            Vec::from_iter(missing).join(", ")
        )));
    }
}

/// Drops the results of other namespaces, but not those that concern the whole cluster.
fn keep_namespace(migration: &mut Migration, input: &LinkerdInput, name: &str) -> Outcome {
    if input.namespace(name).is_none() {
        return Err(
            Failure::new(Exit::NotFound, format!("there is no namespace `{name}`"))
                .hint("select another with -n, or all with -A"),
        );
    }
    warn_about_other_routes(migration, input, name);
    let settings = &input.settings;
    let is_kept = |namespace: &str| ["", name, &settings.egress_namespace].contains(&namespace);
    migration
        .findings
        .retain(|id, _| is_kept(&id.namespace) || *id == settings.id);
    migration
        .objects
        .retain(|(namespace, ..), _| is_kept(namespace));
    migration.patches.retain(|id, _| id.namespace == name);
    Ok(())
}

/// Routes and retries act in the client's proxy, so a namespace needs those of its servers.
fn warn_about_other_routes(migration: &Migration, input: &LinkerdInput, own: &str) {
    let mut namespaces = BTreeSet::new();
    for ((namespace, kind, name), object) in &migration.objects {
        if namespace != own && (kind.ends_with("Route") || kind == "TrafficPolicy") {
            let group = SourceObject::new(object.clone(), "").id.group;
            if !input
                .get(&group, kind, namespace, name)
                .is_some_and(is_generated)
            {
                namespaces.insert(namespace.as_str());
            }
        }
    }
    if !namespaces.is_empty() {
        eprint(&format!(
            "warning: the routes and retries of {} are not translated yet; if `{own}` calls these \
             namespaces, apply their manifests before it moves",
            Vec::from_iter(namespaces).join(", ")
        ));
    }
}

fn print_patches(migration: &Migration, target: &KubernetesArgs, printer: Printer) -> Outcome {
    let file = target
        .kubeconfig
        .iter()
        .map(|it| format!("--kubeconfig={}", it.display()));
    let context = target.context.iter().map(|it| format!("--context={it}"));
    let options = Vec::from_iter(file.chain(context));
    let patches = || migration.patches.iter();
    let list = Vec::from_iter(patches().map(|(id, it)| json!({"target": id, "patch": it})));
    printer.text(&json!({"patches": list}), || {
        let commands = patches().map(|(id, it)| text::patch_command(&options, id, it));
        format!("set -e\n{}", commands.collect::<String>())
    })
}
