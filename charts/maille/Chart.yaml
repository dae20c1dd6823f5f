apiVersion: v2
name: maille
description: The Maille service mesh control plane, with its sidecar injector and RBAC roles.
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.30.0-0"
