# The rows of `make bench ARGS=commands`. `row.rs` describes the fields, and `estate.rs` the mesh,
# whose routes and policies are in `all.yaml`. Every command, dashboard page and webhook needs a
# row, or a reason under `unmeasured`. The rows run in this order, and each leaves the mesh usable
# for the next.

# Operations that affect or print one object, or its neighbours.
one:
  - run: maille apply -f input.yaml
    case: a route
    input: &route |
      apiVersion: gateway.networking.k8s.io/v1
      kind: HTTPRoute
      metadata: {namespace: shop, name: app-1}
      spec:
        parentRefs: [{kind: Service, name: app-1}]
        rules: [{timeouts: {request: "{run}s"}, backendRefs: [{name: app-1, port: 80}]}]
    prints: app-1 configured
  - run: maille apply -f input.yaml
    case: a Service's policy
    input: &policy |
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: shop, name: app-1}
      spec:
        targetRef: {name: app-1}
        rules: [{from: [{namespaces: [shop, edge, "jobs-{run}"]}]}]
    prints: app-1 configured
  - run: maille apply -f input.yaml
    case: a policy with a selector
    input: &selecting |
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: shop, name: selecting}
      spec:
        selector: {matchLabels: {app: app-1}}
        rules: [{from: [{namespaces: ["jobs-{run}"]}]}]
    prints: selecting c
  - run: maille apply -f input.yaml
    case: a policy with an expression
    input: |
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: shop, name: selecting}
      spec:
        selector: {matchExpressions: [{key: app, operator: In, values: [app-1]}]}
        rules: [{from: [{namespaces: ["jobs-{run}"]}]}]
    prints: selecting c
  - run: maille apply -f input.yaml
    case: a policy with paths
    withOldSidecars: true
    input: |
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: shop, name: selecting}
      spec:
        selector: {matchLabels: {app: app-1}}
        rules: [{to: [{paths: ["/jobs/{run}"]}]}]
    prints: selecting c
  - run: maille apply -f input.yaml
    case: a Workload
    input: |
      apiVersion: maille.dev/v1alpha1
      kind: Workload
      metadata: {namespace: shop, name: app-0-canary, labels: {app: app-0-canary}}
      spec: {addresses: ["fd00::{run}"]}
    prints: app-0-canary configured
  - run: maille apply -f input.yaml
    case: a gateway's route
    input: |
      apiVersion: gateway.networking.k8s.io/v1
      kind: HTTPRoute
      metadata: {namespace: shop, name: app-4-public}
      spec:
        parentRefs: [{namespace: edge, name: edge}]
        hostnames: [app-4.example]
        rules: [{timeouts: {request: "{run}s"}, backendRefs: [{name: app-4, port: 80}]}]
    prints: app-4-public configured
  - {run: maille apply -f input.yaml --wait, input: *route, prints: app-1 configured}
  - {run: maille apply -f input.yaml --dry-run, input: *policy, prints: app-1 configured}
  - {run: "maille apply -f input.yaml --staged 50%,100%", input: *route, prints: of 5 affected}
  - run: maille rollout
    during: staged
    input: *route
    after: maille rollout abort
    prints: 50%
  - run: maille rollout status --watch=false
    during: staged
    input: *route
    after: maille rollout abort
    prints: 50%
  - {run: maille rollout finish, during: staged, input: *route, prints: app-1 configured}
  - {run: maille rollout abort, during: staged, input: *route, prints: was rolled back}
  - {run: maille diff -f input.yaml, case: a route, input: *route, prints: 5 proxies would}
  - {run: maille diff -f input.yaml, case: a policy, input: *policy, prints: 1 proxy would}
  - run: maille delete authorizationpolicy selecting -n shop
    input: *selecting
    before: maille apply -f input.yaml
    prints: selecting deleted
  - {run: maille get httproute app-1 -n shop, prints: app-1}
  - {run: maille get authorizationpolicy app-1 -n shop -o wide, prints: app-1}
  - {run: maille describe service app-1 -n shop, prints: HTTPRoute}
  - {run: maille describe authorizationpolicy app-1 -n shop, prints: app-1}
  - {run: maille explain httproute.spec, prints: parentRefs}
  - run: maille why -n shop --from deploy/app-0 http://app-1.shop/ --expect allow
    prints: AuthorizationPolicy
  - {run: "maille why http://app-4.example:8000/", prints: app-4-public}
  - {run: maille stat deploy/app-1 -n shop -t 15m, prints: 100.00%}
  - {run: maille stat svc/app-1 -n shop -t 15m, prints: 100.00%}
  - {run: maille edges deploy/app-1 -n shop -t 15m, prints: app-6}
  - {run: maille routes app-1 -n shop -t 15m, prints: 100.00%}
  - {run: maille authz deploy/app-1 -n shop -t 15m, prints: app-0}
  - {run: maille authz suggest deploy/app-1 -n shop, prints: sa/app-0}
  - {run: maille tap deploy/app-1 -n shop --limit 1, prints: /items}
  - {run: maille proxies --config shop/app-1-7d4b9c6f58-x, prints: ACKED}
  - {run: maille status, prints: STREAMS}
  - {run: maille status -o json, prints: leader}
  - {run: maille version, prints: c1}
  - {run: maille members, prints: leader}
  - {run: maille members list, prints: leader}
  - {run: maille token create -n shop -s host, prints: mesh.test/ns/shop/sa/host}
  - {run: maille token list, before: maille token create -n shop -s listed, prints: listed}
  - run: maille token revoke $(<id)
    before: maille token create -n shop -s host -o jsonpath={.id} > id
    prints: revoked
  - run: maille maintenance start app-0-canary -n shop --reason test --wait 0s
    after: &end-maintenance maille maintenance end app-0-canary -n shop --wait 0s
    prints: is in maintenance
  - run: *end-maintenance
    before: maille maintenance start app-0-canary -n shop --reason test --wait 0s
    prints: has left maintenance
  - {run: maille ca roots, prints: root}
  - run: maille ca revoked
    before: maille ca revoke spiffe://mesh.test/ns/edge/sa/caller --reason test --wait
    after: maille ca unrevoke spiffe://mesh.test/ns/edge/sa/caller
    prints: sa/caller
  - {run: maille ca request, after: maille ca rotate --abort, prints: BEGIN CERTIFICATE REQUEST}
  - {run: maille peering invite --at 127.0.0.1:1, prints: maille peering accept}
  - {run: maille peering manifest, prints: "kind: Peering"}
  - run: maille peering list
    before: &peer maille --admin $PEER peering invite | maille peering accept -
    after: &unpeer maille peering remove peer.test; maille --admin $PEER peering remove mesh.test
    prints: peer.test
  - {run: "page resource?kind=Service&ns=shop&name=app-1&window=900", prints: app-0}
  - {run: "page resource?kind=Deployment&ns=shop&name=app-1&window=900", prints: app-6}
  - run: page why?ns=shop&client=app-0-7d4b9c6f58-x&method=GET&url=http://app-1.shop/
    prints: AuthorizationPolicy
  - run: webhook /inject
    input: |
      uid: u
      namespace: shop
      dryRun: true
      object:
        metadata: {name: new, labels: {app: app-1}}
        spec:
          serviceAccountName: app-1
          containers: [{name: app, image: app, ports: [{containerPort: 8080}]}]
    prints: '"sidecar":"injected"'
  - run: webhook /validate
    case: a policy
    input: |
      uid: u
      namespace: shop
      object:
        apiVersion: maille.dev/v1alpha1
        kind: AuthorizationPolicy
        metadata: {namespace: shop, name: new}
        spec: {targetRef: {name: app-0}, rules: [{from: [{namespaces: [jobs]}]}]}
    prints: app-0-canary
  - run: webhook /validate
    case: a route
    input: |
      uid: u
      namespace: shop
      object:
        apiVersion: gateway.networking.k8s.io/v1
        kind: HTTPRoute
        metadata: {namespace: shop, name: new}
        spec:
          parentRefs: [{group: "", kind: Service, name: app-3}]
          rules: [{matches: [{path: {value: /new}}], backendRefs: [{name: app-5, port: 80}]}]
    prints: JWTPolicy shop/app-3
  - run: webhook /validate
    case: an Ingress
    input: |
      uid: u
      namespace: shop
      object:
        apiVersion: networking.k8s.io/v1
        kind: Ingress
        metadata:
          namespace: shop
          name: new
          annotations: {nginx.ingress.kubernetes.io/enable-modsecurity: "true"}
        spec:
          ingressClassName: maille
          rules:
            - host: app-1.test
              http:
                paths:
                  - {path: /new, pathType: Prefix, backend: {service: {name: app-1, port: {number: 80}}}}
    prints: enable-modsecurity
  - run: webhook /protection
    case: a pod's labels
    input: |
      uid: u
      namespace: shop
      oldObject:
        {kind: Pod, metadata: {namespace: shop, name: app-3-7d4b9c6f58-x, labels: {app: app-3}}}
      object:
        apiVersion: v1
        kind: Pod
        metadata: {namespace: shop, name: app-3-7d4b9c6f58-x, labels: {app: app-1}}
    prints: app-3
  - run: webhook /protection
    case: a Service's selector
    input: |
      uid: u
      namespace: shop
      oldObject: {apiVersion: v1, kind: Service, metadata: {namespace: shop, name: app-3}}
      object:
        apiVersion: v1
        kind: Service
        metadata: {namespace: shop, name: app-3, uid: app-3}
        spec:
          selector: {app: app-0-canary}
          ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
    prints: app-3
  - run: webhook /protection
    case: a Deployment opts out
    input: |
      uid: u
      namespace: shop
      oldObject:
        kind: Deployment
        metadata: {namespace: shop, name: app-1}
        spec: {selector: {matchLabels: {app: app-1}}, template: {metadata: {labels: {app: app-1}}}}
      object:
        kind: Deployment
        metadata: {namespace: shop, name: app-1}
        spec: {template: {metadata: {labels: {app: app-1, maille.dev/inject: disabled}}}}
    prints: AuthorizationPolicy shop/app-1

# Operations that affect, examine or print all objects, or reach all sidecars.
all:
  - {run: idle}
  - run: idle
    case: a hung sidecar
    during: hung
    input: *policy
    before: maille apply -f input.yaml
  - run: maille apply -f all.yaml
    case: no change
    before: maille apply -f all.yaml
    each: unchanged
  - run: maille apply -f all.yaml
    case: new objects
    before: maille delete -f all.yaml --timeout 2m
    each: created
    awaitsReview: true
  - run: maille delete -f all.yaml --timeout 2m
    after: maille apply -f all.yaml --wait
    each: deleted
    awaitsReview: true
  # Only the Services of hosts can be applied, so these have their own namespaces.
  - run: maille apply -f input.yaml
    case: hosts
    repeat: &hosts |
      apiVersion: v1
      kind: Service
      metadata: {namespace: "hosts-{namespace}", name: "{name}"}
      spec: {selector: {app: "{name}"}, ports: [{port: 80, targetPort: 8080, appProtocol: http}]}
      ---
      apiVersion: maille.dev/v1alpha1
      kind: Workload
      metadata: {namespace: "hosts-{namespace}", name: "{name}", labels: {app: "{name}"}}
      spec: {addresses: ["fd00:1::{number}"]}
      ---
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: "hosts-{namespace}", name: "{name}"}
      spec: {targetRef: {name: "{name}"}, rules: [{from: [{namespaces: [edge]}]}]}
    after: maille delete -f input.yaml --timeout 2m
    each: created
    awaitsReview: true
  - run: maille delete -f input.yaml --timeout 2m
    case: hosts
    repeat: *hosts
    before: maille apply -f input.yaml
    each: deleted
    awaitsReview: true
  - run: maille apply -f input.yaml --timeout 2m
    case: Services that share a selector
    input: |
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: hosts, name: shared}
      spec: {selector: {matchLabels: {app: shared}}, rules: [{from: [{namespaces: [shop]}]}]}
      ---
      apiVersion: maille.dev/v1alpha1
      kind: Workload
      metadata: {namespace: hosts, name: shared, labels: {app: shared}}
      spec: {addresses: ["fd00:2::1"]}
    repeat: |
      apiVersion: v1
      kind: Service
      metadata: {namespace: hosts, name: "{name}"}
      spec: {selector: {app: shared}, ports: [{port: 80, targetPort: 8080, appProtocol: http}]}
    after: maille delete -f input.yaml --timeout 2m
    each: created
    awaitsReview: true
  - run: maille apply -f input.yaml --timeout 2m
    case: namespace-wide policies
    repeat: |
      apiVersion: maille.dev/v1alpha1
      kind: Workload
      metadata: {namespace: hosts, name: "{name}", labels: {app: "{name}"}}
      spec: {addresses: ["fd00:3::{number}"]}
      ---
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: hosts, name: "{name}"}
      spec: {rules: [{from: [{namespaces: ["{name}"]}]}]}
    after: maille delete -f input.yaml --timeout 2m
    each: created
    awaitsReview: true
  - run: maille apply -f input.yaml --timeout 2m
    case: mesh-wide policies
    input: |
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: maille-system, name: scrape}
      spec: {namespaceSelector: {}, rules: [{from: [{namespaces: ["monitoring-{run}"]}]}]}
      ---
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: maille-system, name: no-sandbox}
      spec: {namespaceSelector: {}, action: Deny, rules: [{from: [{namespaces: ["sandbox-{run}"]}]}]}
    after: maille delete -f input.yaml --timeout 2m
    prints: no-sandbox created
    awaitsReview: true
  - {run: maille diff -f all.yaml, case: no change, prints: no prox}
  - run: maille diff -f input.yaml
    case: every policy
    repeat: |
      apiVersion: maille.dev/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: "{namespace}", name: "{name}"}
      spec: {targetRef: {name: "{name}"}, rules: [{from: [{namespaces: [edge]}]}]}
    prints: denied
    each: app-
  - {run: maille get all -A, each: app-}
  - {run: maille get all -A -o wide, each: app-}
  - {run: maille get -f all.yaml -o yaml, each: "kind: HTTPRoute"}
  - {run: maille describe service -A --timeout 2m, each: HTTPRoute}
  - {run: "maille describe httproute,authorizationpolicy -A", each: AuthorizationPolicy}
  - {run: maille stat svc -A -t 15m, each: 100.00%}
  - {run: maille stat deploy -A -t 15m, each: 100.00%}
  - {run: maille edges -A -t 15m, each: app-}
  - {run: maille routes -A -t 15m, each: 100.00%}
  - {run: maille authz -A -t 15m, each: app-}
  - {run: maille authz suggest -A, each: "kind: AuthorizationPolicy"}
  - {run: maille tap -A --duration 500ms, prints: /items}
  - {run: maille top -A --duration 500ms, prints: /items}
  - {run: maille proxies, each: 7d4b9c6f58}
  - {run: maille check --wait 0, exit: 1, prints: app-0-canary}
  - {run: maille status --hashes -o json, prints: meshHash}
  - run: maille bug-report report.tar.gz --config-dir . --address 127.0.0.1:1
    after: tar -xzOf report.tar.gz | grep -c app-19 && rm report.tar.gz
    prints: report.tar.gz
  - {run: "page graph?window=900", prints: shop}
  - {run: "page graph?ns=shop&window=900", prints: app-1}
  - {run: "page list?window=900", prints: 100.00%}
  - {run: page control-plane, prints: c1}
  - run: maille inject input.yaml
    repeat: &deployment |
      apiVersion: apps/v1
      kind: Deployment
      metadata: {namespace: "{namespace}", name: "{name}"}
      spec:
        template:
          metadata:
            labels: {app: "{name}"}
          spec:
            containers: [{name: app, image: app}]
    each: "maille.dev/inject: enabled"
  - run: maille uninject injected.yaml
    repeat: *deployment
    before: maille inject input.yaml > injected.yaml
    each: "kind: Deployment"
  - run: maille migrate ingress -f input.yaml --gateway-api --gateway edge/edge
    repeat: |
      apiVersion: networking.k8s.io/v1
      kind: Ingress
      metadata: {namespace: "{namespace}", name: "{name}"}
      spec:
        rules:
          - host: "{name}.test"
            http:
              paths:
                - {path: /, pathType: Prefix, backend: {service: {name: "{name}", port: {name: a}}}}
      ---
      apiVersion: v1
      kind: Service
      metadata: {namespace: "{namespace}", name: "{name}"}
      spec: {selector: {app: "{name}"}, ports: [{name: a, port: 80}]}
    each: "kind: HTTPRoute"
  - run: maille migrate linkerd -f input.yaml --manifests
    repeat: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: {namespace: "{namespace}", name: "{name}"}
      spec:
        selector: {matchLabels: {app: "{name}"}}
        template:
          metadata: {labels: {app: "{name}"}, annotations: {linkerd.io/inject: enabled}}
          spec:
            serviceAccountName: "{name}"
            containers: [{name: app, image: app, ports: [{name: http, containerPort: 8080}]}]
      ---
      apiVersion: v1
      kind: Service
      metadata: {namespace: "{namespace}", name: "{name}"}
      spec: {selector: {app: "{name}"}, ports: [{name: http, port: 80, targetPort: 8080}]}
      ---
      apiVersion: policy.linkerd.io/v1beta3
      kind: Server
      metadata: {namespace: "{namespace}", name: "{name}"}
      spec: {podSelector: {matchLabels: {app: "{name}"}}, port: http, proxyProtocol: HTTP/1}
      ---
      apiVersion: policy.linkerd.io/v1alpha1
      kind: AuthorizationPolicy
      metadata: {namespace: "{namespace}", name: "{name}"}
      spec:
        targetRef: {group: policy.linkerd.io, kind: Server, name: "{name}"}
        requiredAuthenticationRefs: [{kind: ServiceAccount, name: "{name}"}]
    each: "kind: AuthorizationPolicy"
  - run: maille uninstall --kubeconfig $CLUSTER
    case: refused because of sidecars
    exit: 4
    prints: app-1
  - {run: maille snapshot save saved, after: rm saved, prints: saved}
  - {run: maille snapshot backup backups, before: mkdir -p backups, prints: backups/}
  - run: maille snapshot inspect saved
    before: maille snapshot save saved
    after: rm saved
    prints: mesh.test
  - run: maille snapshot restore --config restored.yaml saved
    before: |
      maille snapshot save saved
      maille-controller init --trust-domain mesh.test --keep-kek-of secrets \
        --secrets restored/secrets --admin-dir restored/admin --endpoint 127.0.0.1:1
      sed 's|/c1"|/restored/c1"|; s|/secrets"|/restored/secrets"|' c1.yaml > restored.yaml
    after: rm -r saved restored
    prints: estored
  - {run: maille ca log, each: sa/app-}
  - {run: maille ca verify, prints: records}
  - run: maille ca revoke spiffe://mesh.test/ns/edge/sa/caller --reason test --wait
    after: maille ca unrevoke spiffe://mesh.test/ns/edge/sa/caller
    prints: sa/caller
  - run: maille ca unrevoke spiffe://mesh.test/ns/edge/sa/caller
    before: maille ca revoke spiffe://mesh.test/ns/edge/sa/caller --reason test --wait
    prints: sa/caller
  # The hung sidecar keeps a rotation in the phase in which it can be aborted.
  - {run: maille ca rotate, during: hung, after: maille ca rotate --abort, prints: root}
  - run: maille ca rotation
    during: hung
    before: maille ca rotate
    after: maille ca rotate --abort
    prints: app-1
  - run: maille ca import mesh.pem company.pem
    during: hung
    before: |
      maille ca request > mesh.csr
      openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=Company \
        -addext keyUsage=keyCertSign -days 999 -keyout company.key -out company.pem
      printf 'basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign,cRLSign' > mesh.ext
      openssl x509 -req -in mesh.csr -CA company.pem -CAkey company.key -days 365 \
        -extfile mesh.ext -out mesh.pem
    after: maille ca rotate --abort
    prints: root
  - run: maille peering accept - < invitation
    before: maille --admin $PEER peering invite > invitation
    after: *unpeer
    prints: peer.test
  - run: maille peering remove peer.test
    before: *peer
    after: maille --admin $PEER peering remove mesh.test
    prints: peer.test
  - {run: maille ca rotate-secrets, prints: secrets}

unmeasured:
  maille dev: runs a mesh of a fixed size
  maille install: renders a chart, and reads no object of the mesh
  maille install-cni: renders a chart, and reads no object of the mesh
  maille install-node: renders a chart, and reads no object of the mesh
  maille upgrade: renders a chart, and reads the mesh only with the calls of `status` and `proxies`
  maille upgrade finalize: has work only once, in a mesh that the previous release has created
  maille dashboard: its pages have rows
  maille proxy config: queries one sidecar, and no controller
  maille proxy status: queries one sidecar, and no controller
  maille proxy metrics: queries one sidecar, and no controller
  maille proxy logs: reads the log of one pod
  maille proxy log-level: queries one sidecar, and no controller
  maille members remove: changes only the members of Raft, and reads no object of the mesh
  maille members transfer: reads no object of the mesh; the benchmark `scale` measures elections
  maille ca change-trust-domain: waits while every real sidecar renews its certificate
  maille envoy bootstrap: reads one configuration file
  maille envoy run: runs Envoy, and reads no object of the mesh
  maille grpc bootstrap: reads one configuration file
  maille completions: reads no object of the mesh
  webhook /update: compares the two pods of its request, and reads no object of the mesh
  webhook /node-daemon: reads only the pods of one node
  webhook /guard: allows every request without reading anything
