# Cache nodes on the NVMe disks of the hosts with the label millpond.io/cache=true, one on each. Copy this directory,
# and set the number of these hosts below, and the sizes here and in cache-node.yaml.
#
# Each disk needs a PersistentVolume of the class millpond-nvme, like that of ../../examples/local-volume.yaml.
#
# Cache nodes and mounters use the hosts' network. With GKE's workload identity, remove hostNetwork from both patches.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
  - storage-class.yaml
replicas:
  - {name: millpond-cache-node, count: 3}
patches:
  - path: cache-node.yaml
  - path: coordinator.yaml
  - path: mounter.yaml
  - target: {kind: StatefulSet, name: millpond-cache-node}
    patch: |
      - {op: add, path: /spec/volumeClaimTemplates/0/spec/storageClassName, value: millpond-nvme}
      - {op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 1700Gi}
