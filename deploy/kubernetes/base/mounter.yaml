# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/mounter.yaml.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: millpond-mounter
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: mounter}
---
# Runs the mounts of a host.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: millpond-mounter
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: mounter}
spec:
  # The mounts end with this pod, so no upgrade replaces it, and no liveness probe restarts it. The driver moves
  # running mounts to a new release.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: mounter}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: mounter
        app.kubernetes.io/name: millpond
      # The cluster autoscaler would else end the mounts together with the pods that still save to them.
      annotations: {cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"}
    spec:
      serviceAccountName: millpond-mounter
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      automountServiceAccountToken: false
      # A mount must tell the processes of pods apart, or a child's `close` would upload a file that its parent writes.
      hostPID: true
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 45
      securityContext: {runAsUser: 0, runAsGroup: 0}
      containers:
        - name: mounter
          image: "millpond:0.10.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [millpond, csi, mounter, "--socket=/var/lib/millpond/csi/mounter.sock"]
          env:
            - {name: MILLPOND_STORE_ENV_DIR, value: /run/store-env}
          envFrom:
            - secretRef: {name: "millpond-store", optional: true}
          readinessProbe:
            exec: {command: [test, -S, "/var/lib/millpond/csi/mounter.sock"]}
            timeoutSeconds: 5
          volumeMounts:
            - {name: kubelet, mountPath: "/var/lib/kubelet", mountPropagation: Bidirectional}
            - {name: state, mountPath: "/var/lib/millpond/csi"}
            - {name: token, mountPath: /etc/millpond/token, readOnly: true}
            - {name: millpond-store-env, mountPath: /run/store-env, readOnly: true}
          resources:
            limits:
              memory: 8Gi
            requests:
              cpu: 250m
              memory: 1Gi
          # For /dev/fuse, and for mounts that propagate to the host.
          securityContext: {privileged: true}
      volumes:
        - {name: kubelet, hostPath: {path: "/var/lib/kubelet", type: Directory}}
        - {name: state, hostPath: {path: "/var/lib/millpond/csi", type: DirectoryOrCreate}}
        - {name: token, secret: {secretName: millpond-client-token}}
        - {name: millpond-store-env, secret: {secretName: "millpond-store", optional: true}}
