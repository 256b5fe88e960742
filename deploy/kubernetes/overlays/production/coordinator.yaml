apiVersion: apps/v1
kind: StatefulSet
metadata: {name: millpond-coordinator, namespace: millpond}
spec:
  template:
    spec:
      # Two on one host would lose the majority with it.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
