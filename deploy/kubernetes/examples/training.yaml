# A job that reads the directory /datasets of Millpond's namespace, as a training would: every file, in two epochs.
apiVersion: v1
kind: PersistentVolume
metadata: {name: datasets}
spec:
  storageClassName: ""
  accessModes: [ReadOnlyMany]
  capacity: {storage: 1Pi} # Kubernetes demands a size. It has no effect.
  mountOptions: [metadata=immutable]
  csi:
    driver: csi.millpond.io
    volumeHandle: datasets
    volumeAttributes: {source: /datasets}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: datasets}
spec:
  storageClassName: ""
  volumeName: datasets
  accessModes: [ReadOnlyMany]
  resources: {requests: {storage: 1Pi}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: training}
spec:
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsNonRoot: true, runAsUser: 1000}
      containers:
        - name: training
          image: debian:stable-slim
          command:
            - bash
            - -euo
            - pipefail
            - -c
            - |
              for epoch in 1 2; do
                SECONDS=0
                bytes=$(find /data -type f -exec cat {} + | wc -c)
                echo "epoch $epoch: $bytes bytes in $SECONDS s"
              done
          volumeMounts:
            - {name: data, mountPath: /data, readOnly: true}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: datasets, readOnly: true}}
