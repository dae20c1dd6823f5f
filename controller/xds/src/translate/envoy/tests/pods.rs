//! Tests of pods that are dialled by pod address.

use super::*;
use controller_model::testing::observe::{headless_shop, shop};
use controller_model::{MeshMode, Observe};

const POD_ADDR: &str = "10.0.0.7:8080";

fn observed(observe: Observe) -> TestLog {
    let mut log = TestLog::new();
    set_roots(&mut log);
    log.run(Command::Observe(observe)).into_result().unwrap();
    log
}

#[test]
fn headless_service_pod_has_a_listener_and_dependencies() {
    let log = observed(headless_shop(1));
    let mut text = String::new();
    for ((kind, name), translated) in reachable(&log, "desk-1") {
        if name.contains(POD_ADDR) {
            let translated = translated.unwrap();
            let links = translated.links.iter();
            let links = links.map(|(kind, name)| format!(" {} {name}", kind.short()));
            let links: String = links.collect();
            writeln!(text, "{} {name}:{links}", kind.short()).unwrap();
        }
    }
    insta::assert_snapshot!("pod", text);
}

#[test]
fn pod_without_headless_service_is_passed_through() {
    let log = observed(shop(1));
    let is_pod_resource = |(_, name): &(TypeUrl, Arc<str>)| name.contains("10.0.0.7");
    assert_eq!(
        reachable(&log, "desk-1")
            .keys()
            .find(|link| is_pod_resource(link)),
        None
    );
    let log = observed(headless_shop(1));
    let mesh = log.state.mesh();
    let other = "out/10.0.0.7:9999".into();
    assert!(translate(mesh, TypeUrl::Listener, &other, None).is_none());
}

#[test]
fn pod_cluster_uses_service_stats_and_never_ejects() {
    let mut log = observed(headless_shop(1));
    let policy = "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: web, namespace: shop}\nspec: {targetRef: {kind: Service, name: web}, connectTimeout: 7s, ejection: {consecutiveErrors: 3}}\n";
    log.run(puts(policy)).into_result().unwrap();
    for suffix in ["", OPAQUE_SUFFIX] {
        let name = format!("shop/{POD_ADDR}{suffix}");
        let cluster: Cluster = decode_resource(&log, TypeUrl::Cluster, &name);
        assert_eq!(cluster.alt_stat_name, format!("shop/web:80{suffix}"));
        assert_eq!(cluster.connect_timeout.unwrap().seconds, 7);
        assert_eq!(cluster.outlier_detection, None);
    }
    let service_cluster: Cluster = decode_resource(&log, TypeUrl::Cluster, "shop/web:80");
    assert_eq!(service_cluster.alt_stat_name, "");
}

#[test]
fn pod_is_dialled_at_its_sidecar_or_else_in_plaintext() {
    let endpoints_with = |change: fn(&mut Instance)| {
        let mut observation = headless_shop(1);
        change(&mut observation.pods[0]);
        let name = format!("shop/{POD_ADDR}");
        let assignment: ClusterLoadAssignment =
            decode_resource(&observed(observation), TypeUrl::Endpoints, &name);
        format!("{assignment:?}")
    };
    let meshed = endpoints_with(|_| {});
    assert!(
        meshed.contains("8080.maille") && meshed.contains("4743"),
        "{meshed}"
    );
    let plaintext = endpoints_with(|pod| pod.mesh = MeshMode::None as i32);
    assert!(
        !plaintext.contains("maille") && plaintext.contains("8080"),
        "{plaintext}"
    );
}
