{{/* The nodes' configurations. JSON's strings, integers and lists are valid TOML too. */}}

{{- define "smartswitch.anyAddress" -}}
{{ if .Values.ipv6 }}[::]{{ else }}0.0.0.0{{ end }}
{{- end }}

{{/* The directory's Service. The kubelet's variable needs no cluster DNS, which a new machine cannot reach until it has pulled its CNI plugin. */}}
{{- define "smartswitch.directoryAddress" -}}
{{ printf "[${%s_DIRECTORY_SERVICE_HOST}]:%d" (include "smartswitch.name" . | upper | replace "-" "_") (int .Values.ports.fabric) | quote }}
{{- end }}

{{/*
Fails if a size is below the node's minimum, which would stop each pod. Takes (list NAME SIZE MINIMUM_MIB).
`MB` is a power of 1000, and `M`, `Mi` and `MiB` are powers of 1024. Only the node can check a share or a variable.
*/}}
{{- define "smartswitch.checkSize" -}}
{{- $size := index . 1 | toJson | trimAll "\"" | nospace | lower }}
{{- if regexMatch "^-?[0-9]+[a-z]*$" $size }}
  {{- $bytes := regexFind "^-?[0-9]+" $size | float64 }}
  {{- $base := regexMatch "[kmgt]b$" $size | ternary 1000 1024 }}
  {{- $exponent := get (dict "" 0 "k" 1 "m" 2 "g" 3 "t" 4) (regexFind "[kmgt]" $size) }}
  {{- range until $exponent }}{{ $bytes = mulf $bytes $base }}{{ end }}
  {{- if lt $bytes (mulf (last .) 1024 1024) }}{{ fail (printf "`%s` must be at least %dMiB" (first .) (last .)) }}{{ end }}
{{- end }}
{{- end }}

{{/* The sections that the caches and the directory share. The last one is [fabric]. */}}
{{- define "smartswitch.commonConfig" -}}
{{- $readers := .Values.adminClients | default (.Values.serviceMonitor.enabled | ternary .Values.clients list) -}}
[telemetry]
log = {{ toJson .Values.logLevel }}
{{- with .Values.tracing }}
{{- if .otlp }}
otlp = {{ toJson .otlp }}
{{- if hasKey . "sample" }}
sample = {{ toJson .sample }}
{{- end }}
{{- end }}
{{- end }}

[admin]
listen = "{{ include "smartswitch.anyAddress" . }}:{{ .Values.ports.admin }}"
allow = {{ concat (list "127.0.0.0/8" "::1/128") $readers | toJson }}

[fabric]
listen = "[${POD_IP}]:{{ .Values.ports.fabric }}"
ca = "/etc/smartswitch-ca/tls.crt"
signer = { certificate = "/etc/smartswitch-ca/tls.crt", key = "/etc/smartswitch-ca/tls.key" }
{{- end }}

{{- define "smartswitch.directoryConfig" -}}
[node]
id = "1"
name = "directory"

[directory]
replicas = 1
forget_after_s = {{ int .Values.directory.forgetAfterSeconds }}

{{ include "smartswitch.commonConfig" . }}
# With only this address, caches do not stay with an old pod on a partitioned machine.
address = {{ include "smartswitch.directoryAddress" . }}
{{- end }}

{{- define "smartswitch.cacheConfig" -}}
[node]
id = "auto"
name = "${NODE_NAME}"
rack = "${REGION:-default}/${ZONE:-default}/${NODE_NAME}"
drain_s = {{ int .Values.cache.drainSeconds }}

[directory]
accept_shards = false

{{ include "smartswitch.commonConfig" . }}

[[fabric.peer]]
id = "1"
address = {{ include "smartswitch.directoryAddress" . }}

[content]
listen = "{{ include "smartswitch.anyAddress" . }}:{{ .Values.ports.http }}"
clients = {{ concat (list "127.0.0.0/8" "::1/128" "${POD_IP}") .Values.clients | toJson }}
disk = "/var/lib/smartswitch/content"
{{- include "smartswitch.checkSize" (list "cache.capacity" .Values.cache.capacity 1024) }}
capacity = {{ toJson .Values.cache.capacity | replace "i\"" "iB\"" }}
keep_free_percent = {{ .Values.cache.keepFreePercent }}
{{- with .Values.registries }}

[[origin]]
name = "registries"
kind = "registry"
registries = {{ toJson . }}
{{- end }}
{{- with .Values.publicRegistries }}

[[origin]]
name = "public-registries"
kind = "registry"
registries = {{ toJson . }}
{{- if $.Values.honorMaxAge }}
honor_max_age = true
{{- end }}
{{- end }}
{{- range $name, $origin := .Values.origins }}
{{- include "smartswitch.checkSize" (list (print "origins." $name ".bandwidth") (get $origin "bandwidth") 1) }}

[[origin]]
name = {{ toJson $name }}
{{- with $origin.port }}
listen = "{{ include "smartswitch.anyAddress" $ }}:{{ . }}"
{{- end }}
{{- range $key, $value := omit $origin "port" }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end }}
{{- end }}
