# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/pod-monitors.yaml.
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: millpond-cache-node
  namespace: "millpond"
  labels:
    app.kubernetes.io/component: cache-node
    app.kubernetes.io/name: millpond
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
  podMetricsEndpoints:
    - port: admin
      interval: 15s
      relabelings:
        # The alerts and dashboards in deploy/monitoring need this name.
        - {action: replace, targetLabel: job, replacement: millpond-node}
        # The pod's name outlasts its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: millpond-coordinator
  namespace: "millpond"
  labels:
    app.kubernetes.io/component: coordinator
    app.kubernetes.io/name: millpond
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
  podMetricsEndpoints:
    - port: admin
      interval: 15s
      relabelings:
        # The alerts and dashboards in deploy/monitoring need this name.
        - {action: replace, targetLabel: job, replacement: millpond-coordinator}
        # The pod's name outlasts its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: millpond-csi-node
  namespace: "millpond"
  labels:
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/name: millpond
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-node}
  podMetricsEndpoints:
    - port: admin
      interval: 15s
      relabelings:
        # The alerts and dashboards in deploy/monitoring need this name.
        - {action: replace, targetLabel: job, replacement: millpond-client}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_node_name]}
      metricRelabelings:
        # The alerts and dashboards take each instance for one mount.
        - {action: replace, targetLabel: instance, sourceLabels: [instance, volume], separator: /}
