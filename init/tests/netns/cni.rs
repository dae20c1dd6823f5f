//! A container runtime calls the plugin from outside, and it redirects inside.

use std::{fs::File, process::Command};

use serde_json::{Value, json};

use super::{
    backend::{Backend, on_each_backend},
    fixture::{APP, PROXY, World, check},
};

on_each_backend!(
    a_pod_is_redirected_as_its_annotation_says_and_can_see_that_without_rights,
    a_pod_with_its_own_user_namespace_is_redirected,
);

/// Calls the plugin as a runtime does for a pod with these annotations; answers the exit code and what it said.
fn call(world: &World, command: &str, annotations: Value) -> (i32, Value) {
    let network = json!({
        "cniVersion": "0.4.0", "name": "pods", "type": "maille-cni", "prevResult": result(),
        "runtimeConfig": {"io.kubernetes.cri.pod-annotations": annotations},
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), network.to_string()).unwrap();
    let output = Command::new(world.copy("maille-init"))
        .env("CNI_COMMAND", command)
        .env("CNI_CONTAINERID", "a")
        .env("CNI_IFNAME", "wire")
        .env("CNI_NETNS", world.network())
        .stdin(File::open(file.path()).unwrap())
        .output()
        .unwrap();
    let said = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output.status.code().unwrap(), said)
}

/// What the plugin before it has said.
fn result() -> Value {
    json!({"cniVersion": "0.4.0", "ips": [{"version": "4", "address": "10.27.0.1/24"}]})
}

fn a_pod_is_redirected_as_its_annotation_says_and_can_see_that_without_rights(backend: Backend) {
    let Some(world) = World::new() else { return };
    let verify = || {
        let (code, _, said) = world.init_by(&world.as_user(APP), "--verify");
        (code, said)
    };
    assert_eq!(call(&world, "ADD", Value::Null), (0, result()));
    assert_eq!(world.backends_in_use(), []);
    let (code, said) = verify();
    assert_eq!(code, 1, "{said}");
    assert!(
        said.contains("is not redirected") && said.contains("delete the pod"),
        "{said}"
    );

    // As it is where the loopback interface's own plugin comes later.
    world.here("ip link set lo down");
    let options = format!("--mode=pod --skip-inbound-ports=22 {}", backend.option());
    let meshed = json!({"maille.dev/redirection": options});
    assert_eq!(call(&world, "ADD", meshed.clone()), (0, result()));
    let (code, differs, _) = world.init(&format!("{options} --check"));
    assert_eq!((code, differs.as_str()), (0, ""));
    let (code, said) = verify();
    assert_eq!(code, 0, "{said}");

    assert_eq!(call(&world, "CHECK", meshed.clone()), (0, Value::Null));
    world.here(match backend {
        Backend::IptablesNft => "ip6tables-nft -t nat -F MAILLE_OUTBOUND",
        Backend::IptablesLegacy => "ip6tables-legacy -t nat -F MAILLE_OUTBOUND",
        Backend::Nftables => "nft flush chain ip6 maille MAILLE_OUTBOUND",
    });
    let (code, said) = verify();
    assert_eq!(code, 1, "IPv6 is not looked at: {said}");
    world.set("--remove");
    let (code, said) = call(&world, "CHECK", meshed);
    assert_eq!((code, &said["code"]), (6, &json!(100)));
    let text = said["msg"].as_str().unwrap();
    assert!(text.contains("no longer redirected"), "{text}");
}

fn a_pod_with_its_own_user_namespace_is_redirected(backend: Backend) {
    for owner in ["uid", "gid"] {
        let Some(mut world) = World::with_user_namespace() else {
            return;
        };
        let options = format!(
            "--proxy-{owner}={PROXY} --preserve-source=true {}",
            backend.option()
        );
        let meshed = json!({"maille.dev/redirection": options});
        assert_eq!(call(&world, "ADD", meshed.clone()), (0, result()));
        assert_eq!(call(&world, "CHECK", meshed), (0, Value::Null));
        assert_eq!(world.backends_in_use(), [backend]);
        let (code, _, log) = world.init_by(&world.as_user(APP), "--verify");
        assert_eq!(code, 0, "{log}");

        world.listen_here("127.0.0.1:4740 [::1]:4740 0.0.0.0:4743 0.0.0.0:8080");
        world.listen_there("10.27.0.2:80 [fd27::2]:80");
        check(
            &[
                ("tcp 10.27.0.2:80", "at 4740"),
                ("tcp [fd27::2]:80", "at 4740"),
            ],
            |what| world.ask_here(APP, what),
        );
        check(
            &[
                ("tcp 10.27.0.2:80", "at 80 "),
                ("tcp [fd27::2]:80", "at 80 "),
                ("transparent 10.27.0.1:8080 10.27.0.2", "at 8080"),
            ],
            |what| world.ask_here(PROXY, what),
        );
        check(&[("tcp 10.27.0.1:8080", "at 4743")], |what| {
            world.ask_there(what)
        });
    }
}
