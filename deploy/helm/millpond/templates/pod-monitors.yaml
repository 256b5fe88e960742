{{- if .Values.podMonitors.enabled }}
{{- range $component, $job := dict "coordinator" "millpond-coordinator" "cache-node" "millpond-node" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: millpond-{{ $component }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- merge (include "millpond.labels" $component | fromYaml) $.Values.podMonitors.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{ include "millpond.labels" $component }}
  podMetricsEndpoints:
    - port: admin
      interval: 15s
      relabelings:
        # The alerts and dashboards in deploy/monitoring need this name.
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        # The pod's name outlasts its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}
