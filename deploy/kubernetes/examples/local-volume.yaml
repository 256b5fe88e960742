# The NVMe disk of one host, for the overlay "production". Its file system is mounted at /mnt/nvme0 there.
apiVersion: v1
kind: PersistentVolume
metadata: {name: millpond-nvme-worker-1}
spec:
  storageClassName: millpond-nvme
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1700Gi}
  local: {path: /mnt/nvme0}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - {key: kubernetes.io/hostname, operator: In, values: [worker-1]}
