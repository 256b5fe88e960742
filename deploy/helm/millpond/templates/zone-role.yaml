# Lets pods read the labels of their Kubernetes node, and whether it is cordoned.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Name }}-zone
  labels: {{ include "millpond.labels" "zone" }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Name }}-zone
  labels: {{ include "millpond.labels" "zone" }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ .Release.Name }}-zone}
subjects:
  - {kind: ServiceAccount, name: millpond-cache-node, namespace: {{ quote .Release.Namespace }}}
  {{- if and .Values.csi.enabled .Values.csi.preferOwnZone }}
  - {kind: ServiceAccount, name: millpond-csi-node, namespace: {{ quote .Release.Namespace }}}
  {{- end }}
