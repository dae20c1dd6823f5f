apiVersion: v2
name: maille-node
description: Node daemon for the Maille service mesh. Runs a proxy for each enrolled pod, so that pods need no sidecar. Set node.enabled in the `maille` chart.
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.30.0-0"
