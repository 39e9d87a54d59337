{{- $component := list . "cache" }}
{{- $config := include "smartswitch.cacheConfig" . }}
{{- /* In containerd's default, and on EKS, Docker's folder follows this one in config_path. */}}
{{- $hasLaterHosts := and .Values.containerd.enabled (eq (clean .Values.containerd.configPath) "/etc/containerd/certs.d") }}
{{- $originPorts := list }}
{{- range .Values.origins }}{{ with .port }}{{ $originPorts = append $originPorts . }}{{ end }}{{ end }}
{{- $ports := concat (values .Values.ports) $originPorts | sortAlpha }}
{{- if ne (len $ports) (len (uniq $ports)) }}
{{- fail (print "`ports` and `origins` use a port twice: " (join ", " $ports)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "smartswitch.metadata" $component | nindent 2 }}
data:
  node.toml: | {{- $config | nindent 4 }}
  {{- with .Values.originCAs }}
  origin-cas.crt: {{ toJson . }}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "smartswitch.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "smartswitch.labels" $component | nindent 4 }}
spec:
  selector: {{- include "smartswitch.selector" $component | nindent 4 }}
  internalTrafficPolicy: Local
  ports:
    - {name: http, port: {{ .Values.ports.http }}, targetPort: http}
    {{- range $originPorts }}
    - {name: http-{{ . }}, port: {{ . }}}
    {{- end }}
    {{- if .Values.serviceMonitor.enabled }}
    - {name: admin, port: {{ .Values.ports.admin }}, targetPort: admin}
    {{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "smartswitch.metadata" $component | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "smartswitch.selector" $component | nindent 6 }}
  updateStrategy:
    rollingUpdate: {maxUnavailable: {{ toJson .Values.cache.maxUnavailable }}}
  template:
    metadata:
      labels: {{- include "smartswitch.labels" $component | nindent 8 }}
      annotations:
        checksum/config: {{ print $config .Values.originCAs | sha256sum | quote }}
        kubectl.kubernetes.io/default-container: cache
        {{- with .Values.cache.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "smartswitch.pod" . | nindent 6 }}
      {{- include "smartswitch.besideCache" . | nindent 6 }}
      priorityClassName: {{ .Values.cache.priorityClassName | quote }}
      dnsPolicy: {{ .Values.cache.dnsPolicy }}
      enableServiceLinks: true
      terminationGracePeriodSeconds: {{ add .Values.cache.drainSeconds 10 }}
      initContainers:
        - name: machine
          {{- include "smartswitch.script" (list . "machine") | nindent 10 }}
          {{- include "smartswitch.root" (list "CHOWN" "FOWNER") | nindent 10 }}
          args: [install]
          env:
            - {name: OWNER, value: {{ include "smartswitch.owner" . }}}
            - {name: DATA, value: /host/data}
            {{- if .Values.containerd.enabled }}
            - {name: HOSTS, value: /host/hosts}
            - {name: MIRROR, value: "http://127.0.0.1:{{ .Values.ports.http }}"}
            - {name: MIRRORED, value: {{ include "smartswitch.mirroredFolders" . | quote }}}
            - {name: EXEMPT, value: {{ include "smartswitch.exemptRegistry" . | quote }}}
            {{- end }}
            {{- if $hasLaterHosts }}
            - {name: LATER_HOSTS, value: /host/later-hosts}
            {{- end }}
          volumeMounts:
            - {name: data, mountPath: /host/data}
            {{- if .Values.containerd.enabled }}
            - {name: hosts, mountPath: /host/hosts}
            {{- end }}
            {{- if $hasLaterHosts }}
            - {name: later-hosts, mountPath: /host/later-hosts, readOnly: true}
            {{- end }}
      containers:
        - name: cache
          {{- include "smartswitch.node" . | nindent 10 }}
          resources: {{ toJson .Values.cache.resources }}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: REGION, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/region']"}}}
            - {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- if .Values.originCAs }}
            - {name: SSL_CERT_FILE, value: /etc/smartswitch/origin-cas.crt}
            - {name: SSL_CERT_DIR, value: /etc/ssl/certs}
            {{- end }}
            {{- with .Values.cache.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: http, containerPort: {{ .Values.ports.http }}}
            - {name: admin, containerPort: {{ .Values.ports.admin }}}
            - {name: fabric, containerPort: {{ .Values.ports.fabric }}, protocol: UDP}
            {{- range $originPorts }}
            - {containerPort: {{ . }}}
            {{- end }}
          # No probe depends on the directory, because a cache serves without it.
          startupProbe:
            httpGet: {host: 127.0.0.1, port: admin, path: /healthz}
            periodSeconds: 2
            failureThreshold: 60
            terminationGracePeriodSeconds: 2
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: admin, path: /healthz/content}
            periodSeconds: 5
            timeoutSeconds: 5
          # containerd waits for a mirror that hangs. So such a cache is killed soon, and gets no time to drain.
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: admin, path: /healthz}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 4
            terminationGracePeriodSeconds: 2
      volumes:
        - {name: config, configMap: {name: {{ include "smartswitch.name" . }}-cache}}
        - {name: ca, secret: {secretName: {{ include "smartswitch.caSecret" . }}}}
        - {name: data, hostPath: {path: {{ clean .Values.cache.parentDir }}/{{ include "smartswitch.owner" . }}, type: DirectoryOrCreate}}
        {{- if .Values.containerd.enabled }}
        - {name: hosts, hostPath: {path: {{ .Values.containerd.configPath }}, type: DirectoryOrCreate}}
        {{- end }}
        {{- if $hasLaterHosts }}
        - {name: later-hosts, hostPath: {path: /etc/docker/certs.d, type: DirectoryOrCreate}}
        {{- end }}
