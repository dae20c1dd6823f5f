//! What a container runtime asks of a plugin, and why it is refused. Pure.

use std::{io, iter, path::PathBuf};

use clap::Parser;
use serde_json::{Value, json};

use crate::{
    args::{Args, DnsMode},
    error::Failure,
};

/// The versions of the specification that know chained plugins.
const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
/// Where the pod's network is.
const NETWORK: &str = "CNI_NETNS";
/// Under this name runtimes pass a pod's annotations on: containerd from 1.5 on, CRI-O from 1.29 on.
pub(super) const ANNOTATIONS: &str = "io.kubernetes.cri.pod-annotations";
/// The annotation with the arguments of `maille-init`. The injector writes it.
const REDIRECTION: &str = "maille.dev/redirection";

/// Bytes of it: thousands of ports and networks. Each becomes a rule, which takes memory of the node's and not of the pod's.
const LONGEST: usize = 64 * 1_024;
/// Virtual ranges. The mesh has one in each family, and each starts a program on the node.
const MOST_RANGES: usize = 8;

/// The specification's numbers for what is wrong. From 100 on they are a plugin's own.
const VARIABLE: u32 = 4;
const UNREAD: u32 = 5;
const UNREADABLE: u32 = 6;
const CONFIGURATION: u32 = 7;
const OWN: u32 = 100;

/// What is to be done, and then to be said.
#[derive(Debug, Default)]
pub(super) struct Request {
    /// None: nothing is done.
    pub(super) pod: Option<Pod>,
    /// None: nothing is said.
    pub(super) answer: Option<Value>,
}

/// One whose traffic is to be redirected.
#[derive(Debug)]
pub(super) struct Pod {
    /// It was redirected before, and shall still be.
    pub(super) is_there: bool,
    pub(super) network: PathBuf,
    pub(super) args: Args,
}

/// Why it is not done.
#[derive(Debug)]
pub(super) struct Refusal {
    code: u32,
    text: String,
    details: String,
}

impl Request {
    /// Reads what the runtime says in its environment and in the network's configuration.
    ///
    /// The configuration's version does not matter: what others have found is passed on as it came. So a plugin that was left behind stands in nobody's way.
    pub(super) fn read(
        command: &str,
        variable: impl Fn(&str) -> Option<String>,
        network: &str,
    ) -> Result<Request, Refusal> {
        // The rules are gone with the pod's network, and nothing is kept elsewhere.
        if matches!(command, "DEL" | "GC" | "STATUS") {
            return Ok(Request::default());
        }
        let network: Value = serde_json::from_str(network).map_err(|error| {
            Refusal::new(
                UNREADABLE,
                format!("the network configuration is not valid JSON: {error}"),
            )
        })?;
        let pod = || Pod::of(&network, command, &variable);
        match command {
            "VERSION" => Ok(Request {
                pod: None,
                answer: Some(
                    json!({"cniVersion": version(&network), "supportedVersions": VERSIONS}),
                ),
            }),
            "ADD" => match &network["prevResult"] {
                Value::Null => {
                    let text =
                        "prevResult is missing: this plugin must be chained after another plugin";
                    Err(Refusal::new(CONFIGURATION, text))
                }
                result => Ok(Request {
                    pod: pod()?,
                    answer: Some(result.clone()),
                }),
            },
            "CHECK" => Ok(Request {
                pod: pod()?,
                answer: None,
            }),
            other => {
                let text = format!("unknown {} `{other}`", super::COMMAND);
                Err(Refusal::new(VARIABLE, text))
            }
        }
    }
}

impl Pod {
    /// None where the pod is not in the mesh.
    fn of(
        network: &Value,
        command: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Pod>, Refusal> {
        let Some(said) = network["runtimeConfig"][ANNOTATIONS][REDIRECTION].as_str() else {
            return Ok(None);
        };
        let wrong =
            |text: &str| Refusal::new(OWN, format!("invalid annotation {REDIRECTION}: {text}"));
        if said.len() > LONGEST {
            return Err(wrong(&format!("more than {LONGEST} bytes")));
        }
        let words = iter::once("maille-init").chain(said.split_whitespace());
        let args = Args::try_parse_from(words).map_err(|error| {
            let error = error.to_string();
            wrong(error.lines().next().unwrap_or_default())
        })?;
        if args.virtual_range.len() > MOST_RANGES {
            return Err(wrong(&format!("more than {MOST_RANGES} virtual ranges")));
        }
        let network = variable(NETWORK).filter(|path| !path.is_empty());
        let network =
            network.ok_or_else(|| Refusal::new(VARIABLE, format!("{NETWORK} is not set")))?;
        Ok(Some(Pod {
            is_there: command == "CHECK",
            network: network.into(),
            args: Args {
                // Whoever makes a pod says how it is redirected, and nothing else.
                simulate: false,
                verify: false,
                check: false,
                remove: false,
                // The files here are the node's: none of them has the pod's name servers.
                dns: match args.dns {
                    DnsMode::Servers => DnsMode::All,
                    other => other,
                },
                ..args
            },
        }))
    }
}

impl Refusal {
    fn new(code: u32, text: impl Into<String>) -> Refusal {
        Refusal {
            code,
            text: text.into(),
            details: String::new(),
        }
    }

    /// The configuration does not come.
    pub(super) fn unread(error: io::Error) -> Refusal {
        Refusal::new(
            UNREAD,
            format!("cannot read the network configuration: {error}"),
        )
    }

    /// Somebody has taken the rules away.
    pub(super) fn undone() -> Refusal {
        Refusal::new(OWN, "the pod's traffic is no longer redirected")
    }

    /// As the runtime wants to read it, in the version of its configuration.
    pub(super) fn written(&self, network: &str) -> Value {
        let network = serde_json::from_str(network).unwrap_or_default();
        let text = format!("maille-cni: {}", self.text);
        json!({"cniVersion": version(&network), "code": self.code, "msg": text, "details": self.details})
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        Refusal {
            code: OWN,
            text: failure.to_string(),
            details: failure.remedy(),
        }
    }
}

/// The version that is spoken.
fn version(network: &Value) -> &str {
    let latest = VERSIONS[VERSIONS.len() - 1];
    network["cniVersion"].as_str().unwrap_or(latest)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const RESULT: &str = r#"{"cniVersion": "1.0.0", "ips": [{"address": "10.1.2.3/24"}]}"#;

    /// The request of a pod with these annotations.
    fn ask(command: &str, annotations: Value) -> Result<Request, Refusal> {
        let result: Value = serde_json::from_str(RESULT).unwrap();
        let network = json!({
            "cniVersion": "1.0.0", "name": "pods", "type": "maille-cni",
            "prevResult": result, "runtimeConfig": {ANNOTATIONS: annotations},
        });
        let variable = |name: &str| (name == NETWORK).then(|| "/run/netns/pod".to_owned());
        Request::read(command, variable, &network.to_string())
    }

    fn meshed(said: &str) -> Value {
        json!({REDIRECTION: said, "maille.dev/injected": "native"})
    }

    #[test]
    fn a_pod_outside_of_the_mesh_passes_untouched() {
        let result: Value = serde_json::from_str(RESULT).unwrap();
        for annotations in [
            Value::Null,
            json!({}),
            json!({"maille.dev/inject": "disabled"}),
        ] {
            let request = ask("ADD", annotations).unwrap();
            assert!(request.pod.is_none());
            assert_eq!(request.answer.as_ref(), Some(&result));
        }
    }

    #[test]
    fn a_pods_annotation_says_how_it_is_redirected_and_nothing_else() {
        let said = "--mode=pod --proxy-uid=7 --skip-inbound-ports=22,80-90 --dns=servers --remove";
        let request = ask("ADD", meshed(said)).unwrap();
        assert!(request.answer.is_some());
        let Pod {
            is_there,
            network,
            args,
        } = request.pod.unwrap();
        assert!(!is_there);
        assert_eq!(network, PathBuf::from("/run/netns/pod"));
        assert_eq!(
            (args.proxy_uid, args.skip_inbound_ports.len()),
            (Some(7), 2)
        );
        assert_eq!((args.dns, args.remove), (DnsMode::All, false));

        let request = ask("CHECK", meshed("--mode=pod")).unwrap();
        assert!(request.pod.unwrap().is_there && request.answer.is_none());

        // Whoever makes pods must not keep their node busy.
        let networks = format!("--skip-sources={}", ["10.0.0.0/8"; 6_000].join(","));
        let ranges = format!("--virtual-range={}", ["240.0.0.0/4"; 9].join(","));
        for said in ["cni --bin-dir=/usr/bin", "--uid=7", &networks, &ranges] {
            let refusal = ask("ADD", meshed(said)).unwrap_err();
            assert_eq!(refusal.code, OWN);
            assert!(refusal.text.contains(REDIRECTION), "{}", refusal.text);
        }
    }

    #[test]
    fn every_command_is_answered_as_the_specification_says() {
        for command in ["DEL", "GC", "STATUS"] {
            // Whatever there is.
            let request = Request::read(command, |_| None, "").unwrap();
            assert!(request.pod.is_none() && request.answer.is_none());
        }
        let versions = Request::read("VERSION", |_| None, r#"{"cniVersion": "0.4.0"}"#).unwrap();
        let versions = versions.answer.unwrap();
        assert_eq!(versions["cniVersion"], "0.4.0");
        assert_eq!(versions["supportedVersions"][4], "1.1.0");

        let alone = r#"{"cniVersion": "0.4.0", "runtimeConfig": {"io.kubernetes.cri.pod-annotations": {"maille.dev/redirection": ""}}}"#;
        for (command, network, code, expected) in [
            ("ADD", alone, 7, "prevResult is missing"),
            ("CHECK", alone, 4, "CNI_NETNS is not set"),
            ("ADD", "{", 6, "is not valid JSON"),
            ("EAT", "{}", 4, "unknown CNI_COMMAND `EAT`"),
        ] {
            let refusal = Request::read(command, |_| None, network).unwrap_err();
            let written = refusal.written(network);
            let text = written["msg"].as_str().unwrap();
            assert_eq!(written["code"], code, "{text}");
            assert!(text.contains(expected), "{text}");
            let version = if network == alone { "0.4.0" } else { "1.1.0" };
            assert_eq!(written["cniVersion"], version);
        }
    }
}
