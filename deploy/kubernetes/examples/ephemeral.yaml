# A volume in the pod's own spec, without a claim. The pod brings a token that is limited to its part of the namespace:
#
#   kubectl -n millpond exec millpond-coordinator-0 -- millpond token create --role client --mount /datasets --ttl 90d |
#       kubectl create secret generic datasets-token --from-file=token=/dev/stdin
apiVersion: v1
kind: Pod
metadata: {name: ephemeral}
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
    - name: data
      csi:
        driver: csi.millpond.io
        readOnly: true
        volumeAttributes: {source: /datasets}
        nodePublishSecretRef: {name: datasets-token}
