{{- $component := list . "directory" }}
{{- $config := include "smartswitch.directoryConfig" . }}
{{- $probe := list "curl" "-fsS" (print "http://127.0.0.1:" .Values.ports.admin "/healthz") }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "smartswitch.metadata" $component | nindent 2 }}
data:
  node.toml: | {{- $config | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata: {{- include "smartswitch.metadata" $component | nindent 2 }}
spec:
  selector: {{- include "smartswitch.selector" $component | nindent 4 }}
  ports:
    - {name: fabric, port: {{ .Values.ports.fabric }}, protocol: UDP}
    {{- if .Values.serviceMonitor.enabled }}
    - {name: admin, port: {{ .Values.ports.admin }}, targetPort: admin}
    {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "smartswitch.metadata" $component | nindent 2 }}
spec:
  # Each pod founds a directory of its own, so there must be only one.
  replicas: 1
  # Recreate would wait forever for an old pod on a dead machine.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  selector:
    matchLabels: {{- include "smartswitch.selector" $component | nindent 6 }}
  template:
    metadata:
      labels: {{- include "smartswitch.labels" $component | nindent 8 }}
      annotations:
        checksum/config: {{ sha256sum $config | quote }}
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: data
        {{- with .Values.directory.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "smartswitch.pod" . | nindent 6 }}
      {{- with pick .Values.directory "priorityClassName" "nodeSelector" "affinity" }}{{ toYaml . | nindent 6 }}{{ end }}
      automountServiceAccountToken: false
      enableServiceLinks: true
      tolerations:
        # By default, a pod stays on a dead machine for five minutes.
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
        {{- if .Values.startupTaint.enabled }}
        {{- range include "smartswitch.taintKeys" . | fromJsonArray }}
        - {key: {{ quote . }}, operator: Exists}
        {{- end }}
        {{- end }}
        {{- with .Values.directory.tolerations }}{{ toYaml . | nindent 8 }}{{ end }}
      containers:
        - name: directory
          {{- include "smartswitch.node" . | nindent 10 }}
          resources: {{ toJson .Values.directory.resources }}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: admin, containerPort: {{ .Values.ports.admin }}}
            - {name: fabric, containerPort: {{ .Values.ports.fabric }}, protocol: UDP}
          # The probes run inside the pod. The kubelet's source address depends on the CNI plugin, so `allow` cannot name it.
          startupProbe: {exec: {command: {{ toJson $probe }}}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 60}
          livenessProbe: {exec: {command: {{ toJson $probe }}}, timeoutSeconds: 10, terminationGracePeriodSeconds: 2}
      volumes:
        - {name: config, configMap: {name: {{ include "smartswitch.name" . }}-directory}}
        - {name: ca, secret: {secretName: {{ include "smartswitch.caSecret" . }}}}
        - {name: data, emptyDir: {}}
