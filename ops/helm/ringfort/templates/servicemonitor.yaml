{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge (dict) .Values.serviceMonitor.labels (dict "app" .Release.Name) | toJson }}
spec:
  selector:
    matchLabels: {{ include "ringfort.labels" . }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval | quote }}
      {{- if has (get .Values.settings "admin-auth") (list "reads" "all") }}
      {{- fail "the ServiceMonitor has no login, so it needs settings.admin-auth=changes" }}
      {{- end }}
      # The alert rules expect one job for each cluster, whose name begins with "ringfort".
      relabelings:
        - {targetLabel: job, replacement: ringfort/{{ .Release.Namespace }}/{{ .Release.Name }}}
{{- end }}
