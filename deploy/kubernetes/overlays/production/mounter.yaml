apiVersion: apps/v1
kind: DaemonSet
metadata: {name: millpond-mounter, namespace: millpond}
spec:
  template:
    spec:
      # A cache node's socket for local clients is in the network namespace of the host.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: mounter
          resources:
            requests: {cpu: "1", memory: 4Gi}
            limits: {memory: 16Gi}
