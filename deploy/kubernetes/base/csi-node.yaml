# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/csi-node.yaml.
---
# Some clusters admit critical pods outside kube-system only if a quota names their class.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: millpond-csi
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi}
spec:
  hard: {pods: 100k}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical]}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: millpond-csi-node
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-node}
---
# Answers the kubelet's calls. It can be restarted at any time, because the mounts run in the mounter's pod.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: millpond-csi-node
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-node}
spec:
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 10%}
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-node}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: csi-node
        app.kubernetes.io/name: millpond
      annotations:
        kubectl.kubernetes.io/default-container: driver
        # Pods that the cluster autoscaler evicts need the driver to unmount their volumes.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      serviceAccountName: millpond-csi-node
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      securityContext: {runAsUser: 0, runAsGroup: 0}
      initContainers:
        - name: zone
          image: "millpond:0.10.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [sh, -c, 'exec millpond kubernetes zone --label="$ZONE_LABELS" "$NODE_NAME" >/run/zone/name']
          env:
            - {name: ZONE_LABELS, value: "topology.kubernetes.io/zone"}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          volumeMounts:
            - {name: zone, mountPath: /run/zone}
            - {name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      containers:
        - name: driver
          image: "millpond:0.10.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command:
            - sh
            - -c
            - read -r zone </run/zone/name && exec "$0" "$@" ${zone:+"--mount-option=zone=$zone"}
            - millpond
            - csi
            - --node
            - --node-id=$(NODE_NAME)
            - --endpoint=unix:///csi/csi.sock
            - "--state-dir=/var/lib/millpond/csi"
            - "--mounter=/var/lib/millpond/csi/mounter.sock"
            - "--admin=0.0.0.0:7201"
            - --insecure-plaintext
          args:
            - --upgrade-mounts
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: MILLPOND_COORDINATOR
              value: "\
                millpond-coordinator-0.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-1.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-2.millpond-coordinator.$(NAMESPACE).svc:7000"
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: MILLPOND_TOKEN_FILE, value: /etc/millpond/token/token}
            - {name: MILLPOND_STORE_ENV_DIR, value: /run/store-env}
          envFrom:
            - secretRef: {name: "millpond-store", optional: true}
          ports:
            - {name: admin, containerPort: 7201}
          readinessProbe:
            exec: {command: [test, -S, "/csi/csi.sock"]}
            timeoutSeconds: 5
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: zone, mountPath: /run/zone, readOnly: true}
            - {name: kubelet, mountPath: "/var/lib/kubelet", mountPropagation: Bidirectional}
            - {name: state, mountPath: "/var/lib/millpond/csi"}
            - {name: token, mountPath: /etc/millpond/token, readOnly: true}
            - {name: millpond-store-env, mountPath: /run/store-env, readOnly: true}
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 20m
              memory: 64Mi
          # Kubernetes lets only privileged containers propagate mounts to the host.
          securityContext: {privileged: true}
        - name: registrar
          image: "registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.14.0"
          args:
            - --csi-address=/csi/csi.sock
            - "--kubelet-registration-path=/var/lib/kubelet/plugins/csi.millpond.io/csi.sock"
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            # With SELinux, an ordinary container cannot connect to the socket of a privileged one.
            seLinuxOptions: {type: spc_t}
      volumes:
        - name: socket
          hostPath: {path: "/var/lib/kubelet/plugins/csi.millpond.io", type: DirectoryOrCreate}
        - name: registration
          hostPath: {path: "/var/lib/kubelet/plugins_registry", type: Directory}
        - {name: kubelet, hostPath: {path: "/var/lib/kubelet", type: Directory}}
        - {name: state, hostPath: {path: "/var/lib/millpond/csi", type: DirectoryOrCreate}}
        - {name: token, secret: {secretName: millpond-client-token}}
        - {name: millpond-store-env, secret: {secretName: "millpond-store", optional: true}}
        - {name: zone, emptyDir: {}}
        # Mounted only in the containers that call the API server.
        - name: kubernetes-api
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
