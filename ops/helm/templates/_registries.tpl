{{/* The registry of an image reference, by Docker's rule. */}}
{{- define "smartswitch.registryOf" -}}
{{ regexFind "^([^/]*[.:][^/]*|localhost)/" . | trimSuffix "/" | default "docker.io" }}
{{- end }}

{{/* Renders some text if a registry fits one of the patterns. Takes (list PATTERNS REGISTRY). */}}
{{- define "smartswitch.fits" -}}
{{- range first . }}
{{- if regexMatch (printf "^%s$" (regexQuoteMeta . | replace "\\*" ".*")) (last $) }}true{{ end }}
{{- end }}
{{- end }}

{{/*
The name of the origin through which containerd pulls an image, or nothing if it pulls directly. Takes (list $ IMAGE).
`publicRegistries` does not count for the registry of the cache's own image, so that the cache does not depend on itself unasked.
*/}}
{{- define "smartswitch.originOf" -}}
{{- $values := (first .).Values }}
{{- $registry := include "smartswitch.registryOf" (last .) }}
{{- $found := "" }}
{{- if include "smartswitch.fits" (list $values.registries $registry) }}
  {{- $found = "registries" }}
{{- else if and (include "smartswitch.fits" (list $values.publicRegistries $registry)) (ne $registry (include "smartswitch.registryOf" $values.image)) }}
  {{- $found = "public-registries" }}
{{- end }}
{{- range $name, $origin := $values.origins }}
  {{- $host := regexReplaceAll "^https?://([^/]*@)?([^/]*).*$" $origin.url "${2}" | replace "registry-1.docker.io" "docker.io" }}
  {{- if and (eq (get $origin "kind") "registry") (eq $host $registry) }}{{ $found = $name }}{{ end }}
{{- end }}
{{- $found }}
{{- end }}

{{/* The registry of the cache's own image, if containerd is to pull from it directly. */}}
{{- define "smartswitch.exemptRegistry" -}}
{{ if not (include "smartswitch.originOf" (list . .Values.image)) }}{{ include "smartswitch.registryOf" .Values.image }}{{ end }}
{{- end }}
