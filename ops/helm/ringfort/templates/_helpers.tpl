{{/* The labels of all objects, which also select the pods. */}}
{{- define "ringfort.labels" -}}
{app: {{ .Release.Name | quote }}}
{{- end }}

{{/* The name of the Secret with the password and the cluster secret. */}}
{{- define "ringfort.secret" -}}
{{ .Values.auth.existingSecret | default .Release.Name | quote }}
{{- end }}

{{/* The first three pods. */}}
{{- define "ringfort.join" -}}
{{- range $number := until (min 3 .Values.replicas | int) -}}
{{ if $number }},{{ end }}{{ $.Release.Name }}-{{ $number }}.{{ $.Release.Name }}-nodes:6379
{{- end }}
{{- end }}

{{/* The value of a setting. YAML reads `yes` as a boolean, and Helm would print a large number as 1e+06. */}}
{{- define "ringfort.value" -}}
{{- if kindIs "bool" . }}{{ ternary "yes" "no" . }}
{{- else if kindIs "float64" . }}{{ toJson . }}
{{- else }}{{ . }}
{{- end }}
{{- end }}
