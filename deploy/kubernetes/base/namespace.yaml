apiVersion: v1
kind: Namespace
metadata:
  name: millpond
  # For the CSI driver and the mounter. All other pods meet the standard "restricted".
  labels: {pod-security.kubernetes.io/enforce: privileged}
