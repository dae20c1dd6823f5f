apiVersion: v2
name: maille-crds
description: CustomResourceDefinitions for the Maille service mesh. Install and upgrade this chart before the `maille` chart.
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.30.0-0"
# Every CRD in `templates` has the annotation `helm.sh/resource-policy: keep`. Deleting a CRD would
# delete all of its objects, so `helm uninstall` leaves the CRDs in place.
