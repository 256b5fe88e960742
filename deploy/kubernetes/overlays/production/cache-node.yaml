apiVersion: apps/v1
kind: StatefulSet
metadata: {name: millpond-cache-node, namespace: millpond}
spec:
  template:
    spec:
      nodeSelector: {millpond.io/cache: "true"}
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      # No overlay network on the way of the data, and mounts on the same host read the block files directly. The
      # ports also keep a second cache node off the host.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      terminationGracePeriodSeconds: 1830
      containers:
        - name: cache-node
          env:
            - {name: MILLPOND_MEMORY, value: 12GiB}
            - {name: MILLPOND_DISK_CAPACITY, value: 1500GiB}
            # Enough time for a full disk at this rate.
            - {name: MILLPOND_DRAIN_RATE, value: 1GiB}
            - {name: MILLPOND_DRAIN_TIMEOUT, value: 30m}
          resources:
            requests: {cpu: "4", memory: 16Gi}
            limits: {memory: 16Gi}
