{{- /* A container that runs scripts/test-pull. Takes (list $ IMAGE). containerd's folders may be readable only by root. */}}
{{- define "smartswitch.testStep" -}}
{{- $values := (first .).Values -}}
{{ include "smartswitch.script" (list (first .) "test-pull") }}
{{ include "smartswitch.root" list }}
env:
  - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
  - {name: ADMIN, value: "http://127.0.0.1:{{ $values.ports.admin }}"}
  - {name: MIRROR, value: "http://127.0.0.1:{{ $values.ports.http }}"}
  - {name: CONFIG_PATH, value: {{ clean $values.containerd.configPath }}}
  - {name: REGISTRY, value: {{ include "smartswitch.registryOf" (last .) | quote }}}
  - {name: ORIGIN, value: {{ include "smartswitch.originOf" . | quote }}}
volumeMounts:
  - {name: counts, mountPath: /counts}
  - {name: hosts, mountPath: /host/hosts, readOnly: true}
{{- end }}

{{- /* `helm test` counts the cache's requests, lets the kubelet pull an image, and counts again. */}}
{{- if and .Values.containerd.enabled (include "smartswitch.hasHooks" .) }}
{{- $image := .Values.test.image }}
{{- if not $image }}
{{- $image = empty (include "smartswitch.exemptRegistry" .) | ternary .Values.image "registry.k8s.io/e2e-test-images/busybox:1.36.1-1" }}
{{- end }}
{{- /* With a toleration for all taints, the pod could land on a dead machine. */}}
{{- $tolerations := .Values.directory.tolerations | default list }}
{{- range .Values.cache.tolerations }}{{ if .key }}{{ $tolerations = append $tolerations . }}{{ end }}{{ end }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "smartswitch.metadata" (list . "test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    # The pod stays for its log, until the next test or the uninstall.
    helm.sh/hook-delete-policy: before-hook-creation
    kubectl.kubernetes.io/default-container: verdict
spec:
  {{- include "smartswitch.pod" . | nindent 2 }}
  {{- include "smartswitch.cacheMachines" . | nindent 2 }}
  tolerations: {{ toJson $tolerations }}
  hostNetwork: true
  automountServiceAccountToken: false
  restartPolicy: Never
  initContainers:
    - name: before
      {{- include "smartswitch.testStep" (list . $image) | nindent 6 }}
      args: [before]
    - name: pull
      image: {{ quote $image }}
      imagePullPolicy: Always
      command: ["true"]
      {{- include "smartswitch.unprivileged" . | nindent 6 }}
      {{- include "smartswitch.smallResources" . | nindent 6 }}
  containers:
    - name: verdict
      {{- include "smartswitch.testStep" (list . $image) | nindent 6 }}
      args: [verdict]
  volumes:
    - {name: counts, emptyDir: {}}
    - {name: hosts, hostPath: {path: {{ .Values.containerd.configPath }}, type: DirectoryOrCreate}}
{{- end }}
