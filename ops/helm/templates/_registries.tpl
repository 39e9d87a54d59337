{{/* The registry of an image reference, by Docker's rule. */}}
{{- define "smartswitch.registryOf" -}}
{{ regexFind "^([^/]*[.:][^/]*|localhost)/" . | trimSuffix "/" | default "docker.io" }}
{{- end }}

{{/* The host of an origin's URL. */}}
{{- define "smartswitch.hostOf" -}}
{{ regexReplaceAll "^https?://([^/]*@)?([^/?]*).*$" . "${2}" | lower }}
{{- end }}

{{/* Renders some text if a registry fits one of the patterns. Takes (list PATTERNS REGISTRY). */}}
{{- define "smartswitch.fits" -}}
{{- range first . }}
{{- if regexMatch (printf "^%s$" (trimSuffix ":443" . | regexQuoteMeta | replace "\\*" ".*")) (last $ | trimSuffix ":443") }}true{{ end }}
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
  {{- $host := include "smartswitch.hostOf" $origin.url | replace "registry-1.docker.io" "docker.io" }}
  {{- if and (eq (get $origin "kind") "registry") (eq (trimSuffix ":443" $host) (trimSuffix ":443" $registry)) }}{{ $found = $name }}{{ end }}
{{- end }}
{{- $found }}
{{- end }}

{{/* The registry of the cache's own image, if containerd is to pull from it directly. */}}
{{- define "smartswitch.exemptRegistry" -}}
{{ if not (include "smartswitch.originOf" (list . .Values.image)) }}{{ include "smartswitch.registryOf" .Values.image }}{{ end }}
{{- end }}

{{/*
containerd's folders that get the mirror, with spaces between them. Each host has its own.
A pattern, or a host from a variable, needs `_default`, which covers all registries.
*/}}
{{- define "smartswitch.mirroredFolders" -}}
{{- $hosts := concat .Values.publicRegistries .Values.registries }}
{{- range .Values.origins }}
  {{- if eq (get . "kind") "registry" }}{{ $hosts = append $hosts (include "smartswitch.hostOf" .url) }}{{ end }}
{{- end }}
{{- $folders := list }}
{{- range $hosts }}
  {{- if regexMatch "^[a-z0-9][a-z0-9.-]*(:[0-9]+)?$" . }}
    {{- /* An image may name its registry in any of these ways. */}}
    {{- $folders = concat $folders (list . (trimSuffix ":443" . | replace "registry-1.docker.io" "docker.io")) }}
  {{- else }}
    {{- $folders = append $folders "_default" }}
  {{- end }}
{{- end }}
{{- without $folders (include "smartswitch.exemptRegistry" .) | uniq | sortAlpha | join " " }}
{{- end }}
