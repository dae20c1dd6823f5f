//! Random pod generator that covers the pod API. Most pods are valid, some are invalid, and some
//! have unknown fields.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

/// The chance, in percent, of each value that the API server rejects.
const INVALID_PERCENT: u32 = 1;

pub(super) struct PodGenerator {
    random: StdRng,
    number: usize,
}

/// The optional fields of an object.
#[derive(Default)]
struct Fields(Map<String, Value>);

impl PodGenerator {
    pub(super) fn new(seed: u64) -> PodGenerator {
        PodGenerator {
            random: StdRng::seed_from_u64(seed),
            number: 0,
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_range(0..100) < percent
    }

    fn choose(&mut self, values: &[Value]) -> Value {
        values.choose(&mut self.random).cloned().unwrap_or_default()
    }

    /// Sets a field to a random one of `values`, with a chance of `percent`.
    fn maybe_set(&mut self, fields: &mut Fields, percent: u32, name: &str, values: &[Value]) {
        if self.chance(percent) {
            let value = self.choose(values);
            fields.0.insert(name.to_owned(), value);
        }
    }

    pub(super) fn next(&mut self) -> Value {
        self.number += 1;
        let mut metadata = json!({"name": format!("pod-{}", self.number)});
        if self.chance(30) {
            metadata["labels"] = json!({"app": "web", "tier": "a"});
        }
        if self.chance(30) {
            metadata["annotations"] = self.choose(&[json!({}), json!({"a/b": "c"}), Value::Null]);
        }
        let mut fields = Fields::default();
        self.scheduling(&mut fields);
        self.runtime(&mut fields);
        let mut pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": fields.0});
        let volumes = self.volumes();
        let names: Vec<String> = volumes
            .iter()
            .filter_map(|item| Some(item["name"].as_str()?.to_owned()))
            .collect();
        if !volumes.is_empty() || self.chance(20) {
            pod["spec"]["volumes"] = json!(volumes);
        }
        let terminates = pod["spec"]["restartPolicy"]
            .as_str()
            .is_some_and(|item| item != "Always");
        let containers = self.random.random_range(1..4);
        pod["spec"]["containers"] = (0..containers)
            .map(|index| self.container(&format!("app-{index}"), &names, true))
            .collect();
        if self.chance(40) {
            let count = self.random.random_range(0..3);
            let inits = (0..count).map(|index| {
                let long_running = self.chance(40);
                let mut item = self.container(&format!("init-{index}"), &names, long_running);
                if long_running {
                    item["restartPolicy"] = json!("Always");
                }
                item
            });
            pod["spec"]["initContainers"] = inits.collect();
        }
        if terminates && self.chance(20) {
            pod["spec"]["activeDeadlineSeconds"] = json!(60);
        }
        if self.chance(10) {
            pod["spec"]["fieldOfTheFuture"] = json!({"a": [1, null, {"b": "$(c)"}]});
        }
        pod
    }

    /// Sets the fields for scheduling and host namespaces.
    fn scheduling(&mut self, fields: &mut Fields) {
        let invalid = INVALID_PERCENT;
        let tolerations = [
            json!([]),
            json!([{"operator": "Exists"}]),
            json!([{"key": "a", "effect": "NoSchedule", "operator": "Equal", "value": "b"}]),
        ];
        let spread = json!([{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {"matchLabels": {"app": "web"}}}]);
        let terms =
            json!([{"matchExpressions": [{"key": "a", "operator": "In", "values": ["b"]}]}]);
        let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}});
        self.maybe_set(fields, 20, "tolerations", &tolerations);
        self.maybe_set(fields, 10, "topologySpreadConstraints", &[spread]);
        self.maybe_set(fields, 10, "affinity", &[affinity, json!({}), Value::Null]);
        self.maybe_set(
            fields,
            10,
            "nodeSelector",
            &[json!({"disk": "ssd"}), json!({})],
        );
        self.maybe_set(fields, 5, "hostNetwork", &[json!(true), json!(false)]);
        self.maybe_set(fields, 5, "hostPID", &[json!(true), json!(false)]);
        self.maybe_set(fields, 5, "os", &[json!({"name": "linux"})]);
        self.maybe_set(fields, 10, "hostname", &[json!("web")]);
        self.maybe_set(fields, 10, "subdomain", &[json!("webs")]);
        self.maybe_set(
            fields,
            5,
            "schedulingGates",
            &[json!([{"name": "a.example/b"}])],
        );
        self.maybe_set(
            fields,
            5,
            "readinessGates",
            &[json!([{"conditionType": "a.example/b"}])],
        );
        self.maybe_set(
            fields,
            invalid,
            "priorityClassName",
            &[json!("there-is-none")],
        );
        self.maybe_set(fields, invalid, "nodeName", &[json!("No Name")]);
    }

    /// Sets the fields for lifecycle, DNS, security and resources.
    fn runtime(&mut self, fields: &mut Fields) {
        let policies = [json!("Always"), json!("Never"), json!("OnFailure")];
        self.maybe_set(fields, 50, "restartPolicy", &policies);
        self.maybe_set(
            fields,
            30,
            "terminationGracePeriodSeconds",
            &[json!(0), json!(1), json!(90)],
        );
        self.maybe_set(
            fields,
            20,
            "automountServiceAccountToken",
            &[json!(false), json!(true)],
        );
        self.maybe_set(fields, 20, "enableServiceLinks", &[json!(false)]);
        self.maybe_set(fields, 10, "shareProcessNamespace", &[json!(true)]);
        self.maybe_set(
            fields,
            10,
            "dnsPolicy",
            &[json!("Default"), json!("ClusterFirst")],
        );
        let options =
            json!({"options": [{"name": "ndots", "value": "2"}], "searches": ["a.example"]});
        self.maybe_set(fields, 10, "dnsConfig", &[options]);
        let aliases = json!([{"ip": "10.0.0.1", "hostnames": ["a", "b.example"]}]);
        self.maybe_set(fields, 10, "hostAliases", &[aliases]);
        self.maybe_set(fields, 5, "imagePullSecrets", &[json!([{"name": "a"}])]);
        let security = [
            json!({}),
            json!({"runAsNonRoot": true, "runAsUser": 1000, "runAsGroup": 3000, "fsGroup": 2000}),
            json!({"fsGroup": 2000, "fsGroupChangePolicy": "OnRootMismatch", "supplementalGroups": [4]}),
            json!({"seccompProfile": {"type": "RuntimeDefault"}, "runAsNonRoot": true}),
            json!({"sysctls": [{"name": "net.ipv4.ip_local_port_range", "value": "1024 65535"}]}),
        ];
        self.maybe_set(fields, 40, "securityContext", &security);
        let pod_resources = [
            json!({"requests": {"cpu": "2", "memory": "2Gi"}}),
            json!({"limits": {"cpu": "9", "memory": "9Gi"}}),
        ];
        self.maybe_set(fields, 5, "resources", &pod_resources);
        self.maybe_set(
            fields,
            INVALID_PERCENT,
            "restartPolicy",
            &[json!("Sometimes")],
        );
        self.maybe_set(
            fields,
            INVALID_PERCENT,
            "terminationGracePeriodSeconds",
            &[json!("soon")],
        );
    }

    fn volumes(&mut self) -> Vec<Value> {
        let sources = [
            json!({"emptyDir": {}}),
            json!({"emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}),
            json!({"configMap": {"name": "a", "optional": true, "defaultMode": 0o644}}),
            json!({"secret": {"secretName": "a", "items": [{"key": "a", "path": "b"}]}}),
            json!({"hostPath": {"path": "/tmp", "type": "Directory"}}),
            json!({"downwardAPI": {"items": [{"path": "a", "fieldRef": {"fieldPath": "metadata.labels"}}]}}),
            json!({"projected": {"sources": [{"serviceAccountToken": {"path": "t", "audience": "vault"}}, {"configMap": {"name": "a"}}]}}),
            json!({"persistentVolumeClaim": {"claimName": "a", "readOnly": true}}),
            json!({"nfs": {"server": "a", "path": "/b"}}),
            json!({"csi": {"driver": "a.example", "volumeAttributes": {"a": "b"}}}),
        ];
        let count = self.random.random_range(0..4);
        let volume = |index: usize| {
            let mut volume = self.choose(&sources);
            volume["name"] = json!(format!("volume-{index}"));
            volume
        };
        (0..count).map(volume).collect()
    }

    /// `long_running` means that the container runs as long as the pod, so it may have probes and
    /// hooks.
    fn container(&mut self, name: &str, volumes: &[String], long_running: bool) -> Value {
        let mut fields = Fields::default();
        fields.0.insert("name".to_owned(), json!(name));
        fields.0.insert("image".to_owned(), self.choose(&[json!("web:7"), json!("registry.example/a/b@sha256:0000000000000000000000000000000000000000000000000000000000000000")]));
        self.maybe_set(
            &mut fields,
            30,
            "command",
            &[json!(["/bin/app", "$(A)", "$$x"])],
        );
        self.maybe_set(
            &mut fields,
            30,
            "args",
            &[json!([]), json!(["--port=8080"])],
        );
        self.maybe_set(&mut fields, 20, "workingDir", &[json!("/srv")]);
        self.maybe_set(
            &mut fields,
            20,
            "imagePullPolicy",
            &[json!("Always"), json!("Never")],
        );
        self.maybe_set(&mut fields, 10, "tty", &[json!(true)]);
        self.maybe_set(
            &mut fields,
            10,
            "terminationMessagePolicy",
            &[json!("File")],
        );
        let env = [
            json!([{"name": "A", "value": "b"}, {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]),
            json!([{"name": "A", "valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}}, {"name": "B"}]),
            json!([{"name": "A", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}}]),
        ];
        self.maybe_set(&mut fields, 40, "env", &env);
        self.maybe_set(
            &mut fields,
            10,
            "envFrom",
            &[json!([{"configMapRef": {"name": "a"}}])],
        );
        let resources = [
            json!({"requests": {"cpu": "100m", "memory": "64Mi"}}),
            json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "1", "memory": "1Gi"}}),
            json!({"limits": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "1Gi"}}),
            json!({}),
        ];
        self.maybe_set(&mut fields, 40, "resources", &resources);
        let security = [
            json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}, "readOnlyRootFilesystem": true}),
            json!({"runAsUser": 1001, "runAsNonRoot": true}),
            json!({"privileged": true}),
            json!({"capabilities": {"add": ["NET_BIND_SERVICE"]}}),
        ];
        self.maybe_set(&mut fields, 40, "securityContext", &security);
        if !volumes.is_empty() && self.chance(60) {
            let mounts = volumes.iter().map(
                |name| json!({"name": name, "mountPath": format!("/mnt/{name}"), "readOnly": true}),
            );
            fields.0.insert("volumeMounts".to_owned(), mounts.collect());
        }
        self.maybe_set(
            &mut fields,
            INVALID_PERCENT,
            "volumeMounts",
            &[json!([{"name": "there-is-none", "mountPath": "/a"}])],
        );
        self.ports_and_probes(&mut fields, long_running);
        Value::Object(fields.0)
    }

    fn ports_and_probes(&mut self, fields: &mut Fields, long_running: bool) {
        let ports = [
            json!([{"name": "http", "containerPort": 8080}]),
            json!([{"name": "http", "containerPort": 8080, "protocol": "TCP"}, {"name": "dns", "containerPort": 53, "protocol": "UDP"}]),
            json!([{"containerPort": 9000}, {"name": "http", "containerPort": 80}]),
            json!([]),
        ];
        self.maybe_set(fields, 60, "ports", &ports);
        if !long_running {
            return;
        }
        for name in ["startupProbe", "readinessProbe", "livenessProbe"] {
            if self.chance(40) {
                let probe = self.probe(name);
                fields.0.insert(name.to_owned(), probe);
            }
        }
        let hooks = [
            json!({"postStart": {"exec": {"command": ["true"]}}}),
            json!({"preStop": {"httpGet": {"path": "/bye", "port": 8080}}}),
            json!({"preStop": {"sleep": {"seconds": 1}}}),
            json!({"postStart": {"httpGet": {"port": "http", "scheme": "HTTPS"}}, "preStop": {"exec": {"command": ["true"]}}}),
        ];
        self.maybe_set(fields, 30, "lifecycle", &hooks);
    }

    fn probe(&mut self, kind: &str) -> Value {
        let handlers = [
            json!({"httpGet": {"port": 8080}}),
            json!({"httpGet": {"path": "/healthz?a=$(b)", "port": "http", "scheme": "HTTPS", "httpHeaders": [{"name": "X-A", "value": "b"}, {"name": "Host", "value": "web"}]}}),
            json!({"httpGet": {"path": "up", "port": 8080, "host": "10.0.0.1"}}),
            json!({"tcpSocket": {"port": "http"}}),
            json!({"tcpSocket": {"port": 5432}}),
            json!({"grpc": {"port": 9000}}),
            json!({"grpc": {"port": 9000, "service": "shop.Orders"}}),
            json!({"exec": {"command": ["true"]}}),
        ];
        let mut probe = self.choose(&handlers);
        if self.chance(50) {
            probe["periodSeconds"] = json!(self.random.random_range(1..30));
            probe["timeoutSeconds"] = json!(self.random.random_range(1..9));
        }
        if kind != "readinessProbe" && self.chance(20) {
            probe["terminationGracePeriodSeconds"] = json!(9);
        }
        if self.chance(INVALID_PERCENT) {
            probe["failureThreshold"] = json!(-1);
        }
        probe
    }
}
