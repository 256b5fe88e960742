# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/zone-role.yaml.
---
# Lets pods read the labels of their Kubernetes node, and whether it is cordoned.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: millpond-zone
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: zone}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: millpond-zone
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: zone}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: millpond-zone}
subjects:
  - {kind: ServiceAccount, name: millpond-cache-node, namespace: "millpond"}
  - {kind: ServiceAccount, name: millpond-csi-node, namespace: "millpond"}
