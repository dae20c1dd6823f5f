//! Seeded changes of a small mesh, whose few names and labels make its objects interact often.

use std::hash::{DefaultHasher, Hasher};

use super::{TestLog, instance, puts};
use crate::services::slices::SERVICE_NAME_LABEL;
use crate::{Command, Health, K8sSource, Kind, Mesh, MeshMode, Name, ObjectKey};

/// Each `<a|b>` in a spec stands for one of its alternatives, and each `$NAME` for one of
/// [`PARTS`].
#[rustfmt::skip]
const OBJECTS: [(Kind, &str); 14] = [
    (Kind::Service, "$SERVICE"),
    (Kind::Service, "$SERVICE"),
    (Kind::HttpRoute, "parentRefs: [{kind: Service, name: $NAME<|, port: 80|, namespace: shop>}], $RULES"),
    (Kind::HttpRoute, "parentRefs: [{name: a, namespace: shop}], hostnames: [<|a.test|b.test|'*.test'>], $RULES"),
    (Kind::AuthorizationPolicy, "<$SCOPE|audit: false|fallback: true>, rules: [<|{}|{from: [{namespaces: [$NAME]}]}|{to: [{ports: [8080]}]}>]"),
    (Kind::AuthorizationPolicy, "$SCOPE, action: <Allow|Allow|Deny>, audit: <false|false|true>, rules: [{from: [{namespaces: [$NAME]}]}]"),
    (Kind::JwtPolicy, "$SCOPE, issuers: [{issuer: <x|z>, audiences: [web], jwksUrl: 'https://a.test/keys'}]"),
    (Kind::RateLimitPolicy, "$SCOPE, scope: <Local|Mesh>, total: {requests: 100}"),
    (Kind::ExternalAuthPolicy, "$SCOPE, backendRef: {name: $NAME, port: 80}"),
    (Kind::TrafficPolicy, "targetRef: {name: $NAME}, <timeout: 1s|failover: OtherClusters>"),
    (Kind::Workload, "<|addresses: [10.1.0.1]>"),
    (Kind::ServiceExport, ""),
    (Kind::Gateway, "gatewayClassName: maille, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: <All|Same>}}}]"),
    (Kind::MeshSettings, "defaultAuthorization: <Allow|Deny>"),
];
#[rustfmt::skip]
const PARTS: [(&str, &str); 8] = [
    ("$SERVICE", "selector: {<$LABELS|$LABELS|$LABELS|>}, ports: [{name: http, port: 80, targetPort: <8080|8080|9090|http>}]"),
    ("$RULES", "rules: [{name: one, $RULE}<|, {$RULE}>]"),
    ("$RULE", "matches: [{<|path: {value: /a}|headers: [{name: h, value: v}]>}], backendRefs: [$BACKEND<|, $BACKEND>]"),
    ("$BACKEND", "{name: $NAME, port: 80<|||, namespace: shop>}"),
    ("$SCOPE", "<$TARGET|$TARGET|selector: {matchLabels: {$LABELS}}|<ports: [<9090|http>]|selector: {matchExpressions: [{key: tier, operator: <Exists|DoesNotExist>}]}>><||, routedBackends: Enforce|, routedBackends: Exempt>"),
    ("$TARGET", "targetRef: {name: $NAME<||, port: 80|, kind: HTTPRoute<|, sectionName: one>>}"),
    ("$LABELS", "<app: $NAME|app: $NAME|app: $NAME, tier: <x|z>|tier: <x|z>>"),
    ("$NAME", "<a|b|c|d>"),
];

/// Yields the mesh before and after each change. As on Kubernetes, references may dangle.
#[derive(Debug)]
pub struct RandomChanges {
    random: DefaultHasher,
    mesh: Mesh,
}

impl RandomChanges {
    pub fn new(seed: u64) -> Self {
        let log = TestLog::new();
        let mut random = DefaultHasher::new();
        random.write_u64(seed);
        Self {
            random,
            mesh: log.state.mesh,
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.write_u8(0);
        self.random.finish() as usize % limit
    }

    fn expand(&mut self, template: &str) -> String {
        let mut text = PARTS
            .iter()
            .fold(template.to_owned(), |text, (name, part)| {
                text.replace(name, part)
            });
        while let Some(start) = text.rfind('<') {
            let end = start + text[start..].find('>').unwrap();
            let choices = Vec::from_iter(text[start + 1..end].split('|'));
            let choice = choices[self.below(choices.len())].to_owned();
            text.replace_range(start..=end, &choice);
        }
        text
    }

    fn change_object(&mut self, name: Name) {
        let (kind, spec) = OBJECTS[self.below(OBJECTS.len())];
        if self.below(6) == 0 {
            self.mesh.remove(&ObjectKey::new(kind, name));
            return;
        }
        let metadata = match kind {
            Kind::MeshSettings => "name: default".to_owned(),
            Kind::Gateway => "name: a, namespace: shop".to_owned(),
            _ => format!(
                "name: {}, namespace: {}, labels: {{$LABELS}}",
                name.name, name.namespace
            ),
        };
        let version = kind.api_version();
        let yaml = self.expand(&format!(
            "{{apiVersion: {version}, kind: {kind}, metadata: {{{metadata}}}, spec: {{{spec}}}}}"
        ));
        if let Command::WriteObjects(write) = puts(&yaml) {
            self.mesh = self.mesh.with_write(&write);
        }
    }

    /// Changes a pod, or an EndpointSlice's endpoint at the address of a pod.
    fn change_instance(&mut self, name: Name) {
        let mut pod = instance("", 1);
        pod.addresses = vec![format!(
            "10.0.{}.{}",
            name.namespace.as_bytes()[0],
            name.name.as_bytes()[0]
        )];
        pod.source = Some(K8sSource::default());
        if self.below(5) == 0 {
            pod.name = Name::new(
                self.expand("<shop|shop|bank>"),
                format!("slice.{}", name.name),
            );
            pod.labels = [(SERVICE_NAME_LABEL.to_owned(), self.expand("$NAME"))].into();
            pod.set_mesh(MeshMode::None);
        } else {
            pod.name = name;
            pod.labels = [("app", "$NAME"), ("tier", "<x|z>")]
                .map(|(key, value)| (key.to_owned(), self.expand(value)))
                .into();
            pod.other_ports = Some(Health::Healthy as i32);
            pod.set_mesh(
                *[MeshMode::None, MeshMode::Grpc]
                    .get(self.below(10))
                    .unwrap_or(&MeshMode::Native),
            );
        }
        if self.below(6) == 0 {
            self.mesh.remove_instance(&pod.name);
        } else {
            self.mesh.put_instance(pod, self.mesh.index);
        }
    }
}

impl Iterator for RandomChanges {
    type Item = [Mesh; 2];

    fn next(&mut self) -> Option<Self::Item> {
        let before = self.mesh.clone();
        self.mesh.index += 1;
        for _ in 0..[1, 1, 1, 3][self.below(4)] {
            let name = Name::new(
                self.expand("<shop|shop|shop|shop|bank>"),
                self.expand("$NAME"),
            );
            if self.below(4) == 0 {
                self.change_instance(name);
            } else {
                self.change_object(name);
            }
        }
        Some([before, self.mesh.clone()])
    }
}

/// Calls `check` for each change of several meshes, of which the full tier has more. A failure's
/// output has the seed and the objects.
pub fn for_random_changes(mut check: impl FnMut(&Mesh, &Mesh)) {
    let seeds = if std::env::var_os("MAILLE_TEST_FULL").is_some() {
        15
    } else {
        3
    };
    for seed in 0..seeds {
        for (step, [before, after]) in RandomChanges::new(seed).enumerate().take(120).skip(20) {
            let result =
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| check(&before, &after)));
            assert!(
                result.is_ok(),
                "seed {seed}, step {step}: {:?}\n{}",
                before.diff(&after),
                describe(&after)
            );
        }
    }
}

fn describe(mesh: &Mesh) -> String {
    let objects = Kind::ALL
        .into_iter()
        .flat_map(|kind| mesh.list_stored(kind));
    let mut lines = Vec::from_iter(objects.map(|(_, stored)| stored.json.to_string()));
    for pod in mesh.instances().values().map(|entry| &entry.instance) {
        lines.push(format!(
            "{} {:?} {:?} {:?}",
            pod.name,
            pod.mesh(),
            pod.addresses,
            *pod.labels
        ));
    }
    lines.join("\n")
}
