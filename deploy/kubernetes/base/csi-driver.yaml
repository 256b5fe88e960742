# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/csi-driver.yaml.
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi}
provisioner: csi.millpond.io
allowVolumeExpansion: true
reclaimPolicy: Delete
parameters:
  source: "/volumes"
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.millpond.io
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi}
spec:
  attachRequired: false
  # Tells the driver which volumes are inline, and so come from authors of pods.
  podInfoOnMount: true
  # Otherwise the kubelet would change the owner of every file in a store.
  fsGroupPolicy: None
  # The kubelet then repeats its call with the present Secret, so that rotated keys reach running mounts.
  requiresRepublish: true
  volumeLifecycleModes: [Persistent, Ephemeral]
