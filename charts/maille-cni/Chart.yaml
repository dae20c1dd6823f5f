apiVersion: v2
name: maille-cni
description: CNI plugin for the Maille service mesh. Redirects pod traffic on the node, so that meshed pods do not need NET_ADMIN. Install it before the `maille` chart.
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.30.0-0"
