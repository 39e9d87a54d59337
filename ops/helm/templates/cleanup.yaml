{{- /* After `helm uninstall`, a DaemonSet cleans each machine. Helm 3 does not wait for a hook's DaemonSet, so a Job does. */}}
{{- $component := list . "cleanup" }}
{{- $name := print (include "smartswitch.name" .) "-cleanup" }}
{{- $testPod := print (include "smartswitch.name" .) "-test" }}

{{- /* The metadata of a hook. Takes (list $ WEIGHT). */}}
{{- define "smartswitch.cleanupHook" -}}
{{ include "smartswitch.metadata" (list (first .) "cleanup") }}
annotations:
  helm.sh/hook: post-delete
  helm.sh/hook-weight: {{ last . | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
{{- end }}

{{- if include "smartswitch.hasHooks" . }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "smartswitch.cleanupHook" (list . 0) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "smartswitch.cleanupHook" (list . 0) | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $name }}], verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ $testPod }}], verbs: [delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "smartswitch.cleanupHook" (list . 1) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "smartswitch.cleanupHook" (list . 2) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "smartswitch.selector" $component | nindent 6 }}
  template:
    metadata:
      labels: {{- include "smartswitch.labels" $component | nindent 8 }}
    spec:
      {{- include "smartswitch.pod" . | nindent 6 }}
      {{- include "smartswitch.besideCache" . | nindent 6 }}
      # These pods have no priority class, because the release's quota is gone by now.
      terminationGracePeriodSeconds: 1
      initContainers:
        - name: machine
          {{- include "smartswitch.script" (list . "machine") | nindent 10 }}
          {{- include "smartswitch.root" (list "DAC_OVERRIDE" "FOWNER") | nindent 10 }}
          args: [uninstall]
          env:
            - {name: OWNER, value: {{ include "smartswitch.owner" . }}}
            - {name: DATA, value: /host/parent/{{ include "smartswitch.owner" . }}}
            {{- if .Values.containerd.enabled }}
            - {name: HOSTS, value: /host/hosts}
            {{- end }}
          volumeMounts:
            - {name: parent, mountPath: /host/parent}
            {{- if .Values.containerd.enabled }}
            - {name: hosts, mountPath: /host/hosts}
            {{- end }}
      containers:
        - name: done
          {{- include "smartswitch.image" . | nindent 10 }}
          {{- include "smartswitch.unprivileged" . | nindent 10 }}
          {{- include "smartswitch.smallResources" . | nindent 10 }}
          command: [sleep, infinity]
      volumes:
        - {name: parent, hostPath: {path: {{ .Values.cache.parentDir }}, type: DirectoryOrCreate}}
        {{- if .Values.containerd.enabled }}
        - {name: hosts, hostPath: {path: {{ .Values.containerd.configPath }}, type: DirectoryOrCreate}}
        {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "smartswitch.cleanupHook" (list . 3) | nindent 2 }}
spec:
  activeDeadlineSeconds: {{ add .Values.cleanup.timeoutSeconds 60 }}
  template:
    metadata:
      labels: {{- include "smartswitch.labels" (list . "await-cleanup") | nindent 8 }}
    spec:
      {{- include "smartswitch.pod" . | nindent 6 }}
      {{- with pick .Values.directory "nodeSelector" "affinity" "tolerations" }}{{ toYaml . | nindent 6 }}{{ end }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      containers:
        - name: await-cleanup
          {{- include "smartswitch.script" (list . "await-cleanup") | nindent 10 }}
          {{- include "smartswitch.unprivileged" . | nindent 10 }}
          env:
            - {name: DAEMON_SET, value: /apis/apps/v1/namespaces/{{ .Release.Namespace }}/daemonsets/{{ $name }}}
            - {name: TEST_POD, value: /api/v1/namespaces/{{ .Release.Namespace }}/pods/{{ $testPod }}}
            - {name: TIMEOUT_S, value: {{ quote .Values.cleanup.timeoutSeconds }}}
{{- end }}
