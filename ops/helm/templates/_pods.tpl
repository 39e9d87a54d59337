{{/* The name of the caches' Service, and the prefix of all other names. */}}
{{- define "smartswitch.name" -}}
{{ contains "smartswitch" .Release.Name | ternary .Release.Name (print .Release.Name "-smartswitch") | replace "." "-" | trunc 50 | trimAll "-" }}
{{- end }}

{{/* Names what this release owns on a machine: the folder of its cache, and its files for containerd. */}}
{{- define "smartswitch.owner" -}}
smartswitch-{{ .Release.Namespace }}-{{ .Release.Name }}
{{- end }}

{{/* The labels that select a component's pods. Takes (list $ COMPONENT). */}}
{{- define "smartswitch.selector" -}}
app.kubernetes.io/name: smartswitch
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The labels of a component's objects. Takes (list $ COMPONENT). */}}
{{- define "smartswitch.labels" -}}
{{ include "smartswitch.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* The name, namespace and labels of a component's objects. Takes (list $ COMPONENT). */}}
{{- define "smartswitch.metadata" -}}
name: {{ include "smartswitch.name" (first .) }}-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "smartswitch.labels" . | nindent 2 }}
{{- end }}

{{/* The fields that all pods have. */}}
{{- define "smartswitch.pod" -}}
{{- with .Values.imagePullSecrets -}}
imagePullSecrets: {{ toJson . }}
{{ end -}}
securityContext: {runAsNonRoot: true, runAsUser: 9311, runAsGroup: 9311, seccompProfile: {type: RuntimeDefault}}
{{- end }}

{{/* The keys of the startup taint, as a JSON list. Node pools may have the default key of 0.4.0, or today's. */}}
{{- define "smartswitch.taintKeys" -}}
{{- $defaults := list "startup-taint.cluster-autoscaler.kubernetes.io/smartswitch" "smartswitch/not-ready" }}
{{- has .Values.startupTaint.key $defaults | ternary $defaults (list .Values.startupTaint.key) | toJson }}
{{- end }}

{{/* The fields that select the machines with a cache. A pod gets its machine's zone only once, when it is scheduled. */}}
{{- define "smartswitch.cacheMachines" -}}
{{- $affinity := .Values.cache.affinity | default dict | deepCopy }}
{{- if .Values.cache.waitForZone }}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $terms := dig "nodeAffinity" $required "nodeSelectorTerms" (list dict) $affinity }}
{{- $hasZone := dict "key" "topology.kubernetes.io/zone" "operator" "Exists" }}
{{- range $terms }}{{ $_ := set . "matchExpressions" (append (.matchExpressions | default list) $hasZone) }}{{ end }}
{{- $affinity = mergeOverwrite $affinity (dict "nodeAffinity" (dict $required (dict "nodeSelectorTerms" $terms))) }}
{{- end }}
{{- set (pick .Values.cache "nodeSelector") "affinity" $affinity | toYaml }}
{{- end }}

{{/* The fields that put a pod on the machines with a cache, also before the startup taint is removed. */}}
{{- define "smartswitch.besideCache" -}}
{{- $tolerations := .Values.cache.tolerations | default list }}
{{- if .Values.startupTaint.enabled }}
{{- range include "smartswitch.taintKeys" . | fromJsonArray }}{{ $tolerations = append $tolerations (dict "key" . "operator" "Exists") }}{{ end }}
{{- end -}}
hostNetwork: true
automountServiceAccountToken: false
{{ include "smartswitch.cacheMachines" . }}
{{ dict "tolerations" $tolerations | toYaml }}
{{- end }}

{{- define "smartswitch.image" -}}
image: {{ required "`image` is required: run `make image`, push the result, and pass --set image=REGISTRY/smartswitch:TAG, with the tag in smartswitch-image.tag" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "smartswitch.unprivileged" -}}
securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
{{- end }}

{{/* The security context of a container that works on the machine's files. Takes a list of capabilities. */}}
{{- define "smartswitch.root" -}}
securityContext:
  runAsNonRoot: false
  runAsUser: 0
  runAsGroup: 0
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]{{ with . }}, add: {{ toJson . }}{{ end }}}
{{- end }}

{{- define "smartswitch.smallResources" -}}
resources: {requests: {cpu: 5m, memory: 16Mi}, limits: {memory: 64Mi}}
{{- end }}

{{/*
A container that runs a file of scripts/. Takes (list $ FILE). The text is part of the pod, because hooks outlive the release's ConfigMaps.
Kubernetes expands variables in a command, unless their dollar signs are doubled.
*/}}
{{- define "smartswitch.script" -}}
{{- $files := (first .).Files }}
{{- $text := $files.Get (print "scripts/" (last .)) | replace "source api.sh" ($files.Get "scripts/api.sh") -}}
{{ include "smartswitch.image" (first .) }}
{{ include "smartswitch.smallResources" . }}
command:
  - bash
  - -c
  - | {{- $text | replace "$" "$$" | trim | nindent 4 }}
  - {{ last . }}
{{- end }}

{{/* The fields that the containers of the cache and of the directory share. */}}
{{- define "smartswitch.node" -}}
{{ include "smartswitch.image" . }}
{{ include "smartswitch.unprivileged" . }}
volumeMounts:
  - {name: data, mountPath: /var/lib/smartswitch}
  - {name: config, mountPath: /etc/smartswitch, readOnly: true}
  - {name: ca, mountPath: /etc/smartswitch-ca, readOnly: true}
{{- end }}

{{- define "smartswitch.caSecret" -}}
{{ .Values.existingSecret | default (print (include "smartswitch.name" .) "-ca") | quote }}
{{- end }}

{{/* Renders some text if hooks are wanted. `helm template` sees no cluster, and `kubectl apply` would run its hooks at once. */}}
{{- define "smartswitch.hasHooks" -}}
{{ if or .Values.alwaysRenderHooks (lookup "v1" "ServiceAccount" .Release.Namespace "") }}true{{ end }}
{{- end }}
