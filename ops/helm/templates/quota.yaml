{{- /* GKE admits the system's priority classes only in a namespace with a quota for them. This one limits nothing. */}}
{{- $classes := list }}
{{- range list .Values.cache .Values.directory }}
{{- if hasPrefix "system-" (.priorityClassName | default "") }}{{ $classes = append $classes .priorityClassName }}{{ end }}
{{- end }}
{{- if and $classes .Values.priorityQuota }}
apiVersion: v1
kind: ResourceQuota
metadata: {{- include "smartswitch.metadata" (list . "priority") | nindent 2 }}
spec:
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: {{ uniq $classes | toJson }}}
{{- end }}
