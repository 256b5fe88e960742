# Verifies the dataset again and again, past the page cache. It ends at the first error.
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  nodeName: host-1
  containers:
    - name: reader
      image: debian:stable-slim
      command:
        - bash
        - -euo
        - pipefail
        - -c
        - |
          while sleep 2; do
            for file in /data/*; do
              dd if="$file" iflag=direct bs=1M status=none
            done | sha256sum
          done
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: datasets, readOnly: true}}
