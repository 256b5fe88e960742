{{- if .Values.podMonitors.enabled }}
{{- $jobs := dict "coordinator" "millpond-coordinator" "cache-node" "millpond-node" }}
{{- if .Values.csi.enabled }}{{ $_ := set $jobs "csi-node" "millpond-client" }}{{ end }}
{{- if (.Values.gateway).enabled }}{{ $_ := set $jobs "gateway" "millpond-client" }}{{ end }}
{{- range $component, $job := $jobs }}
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
        {{- if eq $component "csi-node" }}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_node_name]}
      metricRelabelings:
        # The alerts and dashboards take each instance for one mount.
        - {action: replace, targetLabel: instance, sourceLabels: [instance, volume], separator: /}
        {{- else }}
        # The pod's name outlasts its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        {{- end }}
{{- end }}
{{- end }}
