{{/* Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`. */}}
{{- define "maille.policies" -}}
- authorizationpolicies
- trafficpolicies
- faultpolicies
- jwtpolicies
- externalauthpolicies
- basicauthpolicies
- ratelimitpolicies
- httppolicies
{{- end }}
{{- define "maille.policyStatuses" -}}
- authorizationpolicies/status
- trafficpolicies/status
- faultpolicies/status
- jwtpolicies/status
- externalauthpolicies/status
- basicauthpolicies/status
- ratelimitpolicies/status
- httppolicies/status
{{- end }}
