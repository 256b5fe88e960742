# Three coordinators, three cache nodes and the CSI driver. docs/operate/kubernetes.md says how to install and change them.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: millpond
resources:
  - namespace.yaml
  - bootstrap.yaml
  - coordinator.yaml
  - cache-node.yaml
  - zone-role.yaml
  - csi-driver.yaml
  - csi-controller.yaml
  - csi-node.yaml
  - mounter.yaml
