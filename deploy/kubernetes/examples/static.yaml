# An existing bucket as a volume with its own keys. It is mounted directly: each host caches it on its own disk, and
# the cache nodes are not used. training.yaml has a volume that is read through them.
#
#   kubectl -n millpond create secret generic bucket-keys \
#       --from-literal=access_key_id=… --from-literal=secret_access_key=…
apiVersion: v1
kind: PersistentVolume
metadata: {name: bucket}
spec:
  storageClassName: ""
  accessModes: [ReadWriteMany]
  capacity: {storage: 1Pi} # Kubernetes demands a size. It has no effect.
  mountOptions: [cache_size=10GiB]
  csi:
    driver: csi.millpond.io
    volumeHandle: bucket
    volumeAttributes:
      source: s3://my-bucket/datasets
      option.region: eu-central-1
    nodeStageSecretRef: {name: bucket-keys, namespace: millpond}
    nodePublishSecretRef: {name: bucket-keys, namespace: millpond} # Brings rotated keys to running pods.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: bucket}
spec:
  storageClassName: ""
  volumeName: bucket
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 1Pi}}
---
apiVersion: v1
kind: Pod
metadata: {name: static}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 1000}
  terminationGracePeriodSeconds: 1
  containers:
    - name: shell
      image: debian:stable-slim
      command: [sleep, infinity]
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: bucket}}
