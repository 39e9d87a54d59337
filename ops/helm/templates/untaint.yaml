{{- /* These pods are separate from the caches. So the timeout holds if a cache cannot start, and no cache has the right to patch nodes. */}}
{{- if .Values.startupTaint.enabled }}
{{- $component := list . "untaint" }}
{{- $account := print (include "smartswitch.name" .) "-untaint" }}
{{- $role := print (include "smartswitch.owner" .) "-untaint" }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "smartswitch.metadata" $component | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- include "smartswitch.labels" $component | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- include "smartswitch.labels" $component | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "smartswitch.metadata" $component | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "smartswitch.selector" $component | nindent 6 }}
  updateStrategy:
    rollingUpdate: {maxUnavailable: 100%}
  template:
    metadata:
      labels: {{- include "smartswitch.labels" $component | nindent 8 }}
    spec:
      {{- include "smartswitch.pod" . | nindent 6 }}
      serviceAccountName: {{ $account }}
      hostNetwork: true
      priorityClassName: {{ .Values.cache.priorityClassName | quote }}
      # A tainted machine must be released even if it gets no cache.
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 1
      containers:
        - name: untaint
          {{- include "smartswitch.script" (list . "untaint") | nindent 10 }}
          {{- include "smartswitch.unprivileged" . | nindent 10 }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: ADMIN, value: "http://127.0.0.1:{{ .Values.ports.admin }}"}
            - {name: TAINTS, value: {{ include "smartswitch.taintKeys" . | quote }}}
            - {name: TIMEOUT_S, value: {{ quote .Values.startupTaint.timeoutSeconds }}}
{{- end }}
