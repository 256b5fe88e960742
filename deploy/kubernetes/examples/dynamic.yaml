# A new volume for checkpoints, which two pods on any hosts share. Its files are objects below /volumes:
#
#   kubectl -n millpond exec millpond-coordinator-0 -- millpond mounts add /volumes s3://my-bucket/volumes
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: checkpoints}
spec:
  storageClassName: millpond
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 100Gi}} # A quota. Raise it at any time.
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: dynamic}
spec:
  replicas: 2
  serviceName: dynamic
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: dynamic}}
  template:
    metadata: {labels: {app: dynamic}}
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
        - {name: data, persistentVolumeClaim: {claimName: checkpoints}}
