{{- with .Values.auth }}
{{- if or .password .clusterSecret .oldClusterSecret -}}
{{- if .existingSecret }}{{ fail "set either auth.existingSecret, or auth.password and auth.clusterSecret" }}{{ end -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "ringfort.secret" $ }}
  labels: {{ include "ringfort.labels" $ }}
data:
  password: {{ required "auth.clusterSecret needs auth.password, too" .password | b64enc | quote }}
  cluster-secret: {{ required "auth.password needs auth.clusterSecret, too" .clusterSecret | b64enc | quote }}
  {{- with .oldClusterSecret }}
  cluster-secret-old: {{ b64enc . | quote }}
  {{- end }}
{{- end }}
{{- end }}
