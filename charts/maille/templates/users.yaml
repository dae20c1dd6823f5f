# RBAC roles for users of the `maille` CLI: see docs/guides/admin-access.md. maille-view,
# maille-edit and maille-admin aggregate into the built-in view, edit and admin roles.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: maille-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [maille.dev]
    resources:
      - services
      - httproutes
      - grpcroutes
      - tlsroutes
      - tcproutes
      - workloads
      {{- include "maille.policies" . | nindent 6 }}
      - externalservices
      - backendtlspolicies
      - gateways
      - listenersets
      - gatewayclasses
      - referencegrants
      - gatewayparameters
      # The mesh's copies, which never show a private key.
      - secrets
      - configmaps
      - namespaces
      - meshsettings
      - peerings
      - serviceexports
      - serviceimports
      - proxies
      - loads
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: maille-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [maille.dev]
    resources:
      - services
      - httproutes
      - grpcroutes
      - tlsroutes
      - tcproutes
      {{- include "maille.policies" . | nindent 6 }}
      - backendtlspolicies
      - gatewayparameters
    verbs: [create, update, patch, delete, deletecollection]
{{- if .Values.gateways.enabled }}
---
# A Gateway exposes Services to the outside, and a ReferenceGrant shares a namespace's Secrets, so
# this role is not aggregated. It covers `maille apply`; kubectl needs Gateway API's own group.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: maille-edit-gateways
  labels:
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [maille.dev]
    resources:
      - gateways
      - listenersets
      - referencegrants
      - secrets
      - configmaps
      # These two are cluster-scoped, so only a ClusterRoleBinding grants them.
      - gatewayclasses
      - namespaces
    verbs: [create, update, patch, delete, deletecollection]
{{- end }}
---
# A Workload can point a Service at any address, as Endpoints can. Kubernetes removed Endpoints from
# the edit role for that reason (CVE-2021-25740), so this role is not aggregated: bind it
# explicitly. It also covers ExternalServices, which lift a namespace's egress restriction.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: maille-edit-workloads
  labels:
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [maille.dev]
    resources: [workloads, externalservices]
    verbs: [create, update, patch, delete, deletecollection]
---
# A join token gives a host the identity of a service account, so creating one is limited to users
# who can also grant permissions.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: maille-admin
  labels:
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [maille.dev]
    resources: [tokens]
    verbs: [create]
---
# A tap shows the paths of individual requests, so viewers and editors do not get it by default.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: maille-tap
  labels:
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [maille.dev]
    resources: [taps]
    verbs: [create]
---
# Lets a user connect to the controllers: request a client certificate and forward a port through
# the API server. The other roles determine what the user can then do.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: maille-connect
  labels:
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [certificates.k8s.io]
    resources: [certificatesigningrequests]
    verbs: [create, get]
  - apiGroups: [maille.dev]
    resources: [controllers, authorities, meshsettings]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: maille-connect
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods/portforward]
    resourceNames:
      - maille-controller-0
      - maille-controller-1
      - maille-controller-2
      - maille-controller-3
      - maille-controller-4
    verbs: [get, create]
{{- if and .Values.people .Values.people.groups }}
{{- fail "people.groups was removed; move its groups to users.groups, and delete it or pass --set people.groups=null" }}
{{- end }}
{{- if .Values.users.groups }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: maille-connect
  labels:
    {{- include "maille.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: maille-connect
subjects:
  {{- include "maille.groups" .Values.users.groups }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: maille-connect
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: maille-connect
subjects:
  {{- include "maille.groups" .Values.users.groups }}
{{- end }}
