//! `maille migrate ingress`: reports what the controller would make of each Ingress, and prints the
//! translation.

mod inventory;
mod rate_limits;

use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{Printer, Rows, eprint, one_line};
use cli_core::util::json::ValueExt;
use controller_ingress::{Finding, Input, Severity, Translation};
use serde::Serialize;
use serde_json::{Value, json};

use super::report::{print_objects, push_findings, verdict};
use crate::args::migrate::MigrateIngress;
use inventory::{Inventory, name_of};

/// The verdict on one Ingress.
#[derive(Debug, Serialize)]
struct IngressReport<'a> {
    namespace: &'a str,
    name: &'a str,
    result: &'static str,
    findings: &'a [Finding],
}

pub(super) async fn run(
    args: &MigrateIngress,
    target: &KubernetesArgs,
    printer: Printer,
) -> Outcome {
    let inventory = if args.files.is_empty() {
        Inventory::from_cluster(args, target).await?
    } else {
        Inventory::from_files(args)?
    };
    let mut ingresses: Vec<&Value> = inventory.of_kind("Ingress").collect();
    let wanted = args.class.as_deref();
    ingresses
        .retain(|it| wanted.is_none_or(|class| controller_ingress::class_name(it) == Some(class)));
    if ingresses.is_empty() {
        return Err(Failure::new(Exit::NotFound, "found no Ingress")
            .hint("pass files with -f, or search the whole cluster with -A"));
    }
    warn_about_global_settings(&inventory);
    let translations = translate(args, &inventory, &ingresses)?;
    let reports: Vec<_> = ingresses.iter().zip(&translations).map(report).collect();
    if args.gateway_api {
        print_manifests(&reports, &translations, printer)?;
        eprint(printer.table(&rows(&reports)).trim_end());
    } else {
        printer.result(&json!({"ingresses": reports}), || rows(&reports))?;
    }
    let refused = translations
        .iter()
        .filter(|it| it.severity() == Severity::Refusal);
    match refused.count() {
        0 => Ok(()),
        count => Err(Failure::failed(format!(
            "Maille would refuse {count} of {} Ingresses",
            reports.len()
        ))
        .hint("their paths would get 500; change them, or leave them on ingress-nginx")),
    }
}

fn translate(
    args: &MigrateIngress,
    inventory: &Inventory,
    ingresses: &[&Value],
) -> Outcome<Vec<Translation>> {
    let classes = inventory.of_kind("IngressClass");
    let classes: Vec<&Value> = classes
        .filter(|it| it["spec"]["controller"] == controller_ingress::CONTROLLER_NAME)
        .collect();
    let given = args
        .gateway
        .as_ref()
        .map(|(namespace, name)| (namespace.as_str(), name.as_str()));
    let (namespace, name) =
        match given.or_else(|| controller_ingress::gateway_of(classes.first()?).ok()) {
            Some(gateway) => gateway,
            None if args.gateway_api => {
                return Err(Failure::new(Exit::Usage, "the routes need a Gateway")
                    .hint("pass --gateway NAMESPACE/NAME"));
            }
            // The report does not depend on the name.
            None => ("default", "gateway"),
        };
    let unknown = json!({"metadata": {"namespace": namespace, "name": name}});
    let gateway = inventory
        .get("Gateway", namespace, name)
        .unwrap_or(&unknown);
    if !classes.is_empty() {
        warn_about_gateway(gateway);
    }
    let inputs = ingresses.iter().map(|ingress| {
        let class = controller_ingress::class_of(ingress, &classes).map(|found| found.class);
        let class = class.or(classes.first().copied());
        Input { ingress, class }
    });
    Ok(controller_ingress::translate(
        gateway,
        &inputs.collect::<Vec<_>>(),
        inventory,
    ))
}

/// The controller refuses the Ingresses that their Gateway does not admit.
fn warn_about_gateway(gateway: &Value) {
    let spec = &gateway["spec"];
    let is_shared =
        |it: &Value| matches!(it["namespaces"]["from"].as_str(), Some("All" | "Selector"));
    let mut listeners = spec["listeners"].as_array().into_iter().flatten();
    let problem = if spec.is_null() {
        "was not found; without it, every Ingress is refused"
    } else if !listeners.any(|listener| is_shared(&listener["allowedRoutes"])) {
        "refuses the Ingresses of other namespaces; set its `allowedRoutes`"
    } else if !is_shared(&spec["allowedListeners"]) {
        "refuses other namespaces' Ingresses with TLS; set its `allowedListeners`"
    } else if !spec["listeners"]
        .items()
        .any(|it| it["protocol"] == "HTTPS" && it["hostname"].is_null())
    {
        "has no default certificate, so clients without SNI and hosts without `spec.tls` get no \
         HTTPS; add an HTTPS listener without a `hostname`"
    } else {
        return;
    };
    let (namespace, name) = name_of(gateway);
    eprint(&one_line(&format!(
        "warning: Gateway {namespace}/{name} {problem}"
    )));
}

/// ingress-nginx's ConfigMap may restrict all Ingresses, which do not show that.
fn warn_about_global_settings(inventory: &Inventory) {
    for settings in inventory.of_kind("ConfigMap") {
        let is_nginx = settings["metadata"]["labels"]["app.kubernetes.io/name"] == "ingress-nginx";
        let keys = settings["data"]
            .as_object()
            .into_iter()
            .flat_map(|data| data.keys());
        let keys: Vec<&str> = keys.map(String::as_str).collect();
        if is_nginx && !keys.is_empty() {
            let (namespace, name) = name_of(settings);
            eprint(&one_line(&format!(
                "warning: Maille does not read the ConfigMap {namespace}/{name}, which sets {}; \
                 repeat allow-lists, authentication and other defaults on the IngressClass",
                keys.join(", ")
            )));
        }
    }
}

fn report<'a>((ingress, translation): (&&'a Value, &'a Translation)) -> IngressReport<'a> {
    let (namespace, name) = name_of(ingress);
    IngressReport {
        namespace,
        name,
        result: verdict(&translation.findings),
        findings: &translation.findings,
    }
}

fn rows(reports: &[IngressReport<'_>]) -> Rows {
    let mut rows = Rows::new(["namespace", "name", "result", "details"]);
    for report in reports {
        push_findings(
            &mut rows,
            &[report.namespace, report.name, report.result],
            report.findings,
        );
    }
    rows
}

fn print_manifests(
    reports: &[IngressReport<'_>],
    translations: &[Translation],
    printer: Printer,
) -> Outcome {
    if let Some((report, _)) = reports
        .iter()
        .zip(translations)
        .find(|(_, it)| it.lacks_services)
    {
        let IngressReport {
            namespace, name, ..
        } = report;
        let message = format!("Ingress {namespace}/{name} needs the ports of its Services");
        return Err(Failure::new(Exit::Refused, message)
            .hint("add the Services to the input, or omit -f to read the cluster"));
    }
    let mut objects = Vec::new();
    for (
        IngressReport {
            namespace, name, ..
        },
        translation,
    ) in reports.iter().zip(translations)
    {
        let exported =
            controller_ingress::for_standard_crds(&translation.objects).map_err(|limit| {
                let message = format!("Ingress {namespace}/{name} has no equivalent: {limit}");
                Failure::new(Exit::Refused, message).hint("change it, or leave it out of the input")
            })?;
        objects.extend(rate_limits::merge(exported));
    }
    print_objects(&objects, printer)
}
