# Each row happens to a namespace of its own, in which the Service `api` has the replica `api-1`.
#
# via      Who calls it: the client `web`, or a client outside through the Gateway `edge`.
# before   The steps before the first request, and `steps` those of the event.
# cause    The text with which `check` or the dashboard's first entry names the cause.
# why      The text with which `why` names the failure.
# undo     The steps of a repair, besides restoring all objects and processes.

breakages:
  - name: gateway-killed
    via: http
    steps: [{kill: gateway}]
    cause: edge (no proxy runs it)
    why: no proxy
  - name: gateway-stopped
    via: http
    steps: [{stop: gateway}]
    cause: edge (no proxy runs it)
    why: no proxy
  - name: certificate-expired
    via: https
    steps: [{certificate: expired}]
    cause: expired
    why: expired
  - name: certificate-deleted
    via: https
    steps: [{run: delete secret site}]
    cause: Secret
    why: Secret
  - name: backend-denies-gateway
    via: http
    steps:
      - add: {kind: AuthorizationPolicy, spec: {targetRef: &api {name: api}, rules: [{from: [{namespaces: [bank]}]}]}}
    cause: denies
    why: deny, 403
  - name: gateway-route-to-nothing
    via: http
    steps:
      - add: {kind: HTTPRoute, name: site, spec: {parentRefs: [{name: edge}], rules: [{}]}}
    cause: invalid_route
    why: invalid_route
  - name: gateway-route-deleted
    via: http
    steps: [{run: delete httproute site}]
    cause: no_route
    why: "404"
  - name: crash-behind-gateway
    via: http
    steps: [{application: crashed}]
    cause: api-1 fails its health check
    why: recent
  - name: wrong-target-port
    steps:
      - add: {kind: Service, name: api, spec: {selector: {app: api}, ports: [{port: 80, targetPort: 8080}]}}
    cause: targetPort
    why: targetPort
  - name: selector-typo
    steps:
      - add: {kind: Service, name: api, spec: {selector: {app: apj}, ports: [{port: 80}]}}
    cause: selects no workload
    why: no_endpoint
  - name: deny
    steps:
      - add: {kind: AuthorizationPolicy, spec: {targetRef: *api, action: Deny, rules: [{to: [{methods: [GET]}]}]}}
    cause: added
    why: deny, 403
  - name: allow-omits-client
    steps:
      - add: {kind: AuthorizationPolicy, spec: {targetRef: *api, rules: [{from: [{namespaces: [bank]}]}]}}
    cause: added
    why: deny, 403
  - name: token-required
    steps: [require-token]
    cause: added
    why: deny, 401
  - name: rate-limit-too-low
    steps:
      - add: {kind: RateLimitPolicy, spec: {targetRef: *api, total: {requests: 1, unit: Minute}}}
    cause: rate_limited
    why: rate_limited
  - name: fault-left-on
    steps:
      - add: {kind: FaultPolicy, spec: {targetRef: {kind: Service, name: api}, abort: {percent: 100, httpStatus: 503}, expiresAt: "2099-01-01T00:00:00Z"}}
    cause: added
    why: "`fault`"
  - name: application-crashed
    steps: [{application: crashed}]
    cause: api-1 fails its health check
    why: recent
  - name: application-fails
    steps: [{application: failing}]
    cause: HTTP 500
    why: "`HTTP 500`"
  - name: application-hangs
    before:
      - add: {kind: HTTPRoute, name: limit, spec: {parentRefs: &service [{kind: Service, name: api}], rules: [{timeouts: {request: 3s}, backendRefs: &backend [{name: api, port: 80}]}]}}
    steps: [{application: hanging}]
    cause: timeout
    why: "`timeout`"
  - name: server-killed
    steps: [{kill: api-1}]
    cause: api-1
    why: recent
  - name: client-killed
    steps: [{kill: web}]
    cause: web
    why: web
  - name: called-while-scaled-to-zero
    steps: [{stop: api-1}]
    cause: selects no workload
    why: no_endpoint
  - name: last-host-in-maintenance
    steps: [{run: maintenance start api-1 --reason disk --wait 0s}]
    undo: [{run: maintenance end api-1 --wait 0s}]
    cause: api-1 is in maintenance
    why: maintenance
  - name: route-to-nothing
    steps:
      - add: {kind: HTTPRoute, spec: {parentRefs: *service, rules: [{}]}}
    cause: invalid_route
    why: invalid_route
  - name: route-misses-path
    steps:
      - add: {kind: HTTPRoute, spec: {parentRefs: *service, rules: [{matches: [{path: {value: /v2}}], backendRefs: *backend}]}}
    cause: no_route
    why: no_route
  - name: canary-without-replicas
    steps:
      - add: {kind: Service, spec: {selector: {app: canary}, ports: [{port: 80}]}}
      - add: {kind: HTTPRoute, spec: {parentRefs: *service, rules: [{backendRefs: [{name: api, port: 80}, {name: added, port: 80}]}]}}
    cause: added (port 80 has no healthy endpoint
    why: no_endpoint
  - name: server-revoked
    steps: [{run: ca revoke spiffe://mesh.test/ns/server-revoked/sa/api-1 --reason leak}]
    undo: [{run: ca unrevoke spiffe://mesh.test/ns/server-revoked/sa/api-1}]
    cause: api-1 is revoked
    why: revoked

# No request fails in these. `denied` is a further request, which the event denies.
harmless:
  - name: idle
    steps: [stop-calling]
  - name: scaled-to-zero
    steps: [stop-calling, {stop: api-1}]
  - name: finished-job
    steps: [stop-calling, {stop: web}]
  - name: maintenance
    before: [{start: api-2}]
    steps: [{run: maintenance start api-1 --reason disk --wait 0s}]
  - name: maintenance-while-idle
    steps: [stop-calling, {run: maintenance start api-1 --reason disk --wait 0s}, {stop: api-1}]
  - name: intended-deny
    steps: &deny-admin
      - add: {kind: AuthorizationPolicy, spec: {targetRef: *api, action: Deny, rules: [{to: [{paths: [/admin]}]}]}}
  - name: intended-deny-is-probed
    via: http
    steps: *deny-admin
    denied: GET /admin
  - name: scaled-up
    steps: [{start: api-2}]
  - name: replica-replaced
    steps: [{start: api-2}, {stop: api-1}]
  - name: service-before-its-replicas
    steps:
      - add: {kind: Service, spec: {selector: {app: next}, ports: [{port: 80}]}}
  - name: certificate-renewed
    via: https
    steps: [{certificate: valid}]
  - name: generous-limits
    steps:
      - add: {kind: RateLimitPolicy, spec: {targetRef: *api, total: {requests: 1000}}}
      - add: {kind: HTTPRoute, spec: {parentRefs: *service, rules: [{timeouts: {request: 1m}, backendRefs: *backend}]}}
