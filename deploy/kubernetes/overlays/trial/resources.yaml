apiVersion: apps/v1
kind: StatefulSet
metadata: {name: millpond-coordinator, namespace: millpond}
spec:
  template:
    spec:
      containers:
        - name: coordinator
          resources:
            requests: {cpu: 20m, memory: 64Mi}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: millpond-cache-node, namespace: millpond}
spec:
  template:
    spec:
      containers:
        - name: cache-node
          env:
            - {name: MILLPOND_MEMORY, value: 384MiB}
            - {name: MILLPOND_DISK_CAPACITY, value: 4GiB}
          resources:
            requests: {cpu: 100m, memory: 512Mi}
            limits: {memory: 512Mi}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: millpond-mounter, namespace: millpond}
spec:
  template:
    spec:
      containers:
        - name: mounter
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 2Gi}
