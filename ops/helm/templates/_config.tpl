{{/* The nodes' configurations. JSON's strings, integers and lists are valid TOML too. */}}

{{- define "smartswitch.anyAddress" -}}
{{ if .Values.ipv6 }}[::]{{ else }}0.0.0.0{{ end }}
{{- end }}

{{/* The directory's Service. The kubelet's variable needs no cluster DNS, which a new machine cannot reach until it has pulled its CNI plugin. */}}
{{- define "smartswitch.directoryAddress" -}}
{{ printf "[${%s_DIRECTORY_SERVICE_HOST}]:%d" (include "smartswitch.name" . | upper | replace "-" "_") (int .Values.ports.fabric) | quote }}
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
capacity = {{ regexReplaceAll "i$" .Values.cache.capacity "iB" | toJson }}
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
honor_max_age = true
remember_s = 60
{{- end }}
{{- range $name, $origin := .Values.origins }}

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
