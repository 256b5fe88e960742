# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/csi-controller.yaml.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: millpond-csi-controller
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-controller}
---
# The rights of the provisioner and the resizer, without snapshots and attachments. The driver itself needs none.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: millpond-csi-controller
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-controller}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses, csinodes, volumeattributesclasses]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: millpond-csi-controller
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: millpond-csi-controller}
subjects:
  - {kind: ServiceAccount, name: millpond-csi-controller, namespace: "millpond"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: millpond-csi-controller
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-controller}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, delete]}
  - {apiGroups: [""], resources: [secrets], resourceNames: ["millpond-store"], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: millpond-csi-controller
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: millpond-csi-controller}
subjects:
  - {kind: ServiceAccount, name: millpond-csi-controller, namespace: "millpond"}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: millpond-csi-controller
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-controller}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: csi-controller}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: csi-controller
        app.kubernetes.io/name: millpond
      annotations: {kubectl.kubernetes.io/default-container: driver}
    spec:
      serviceAccountName: millpond-csi-controller
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise the kubelet visits every file of a disk at each start, and opens private keys to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          image: "millpond:0.10.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [millpond, csi, --controller, "--endpoint=unix:///csi/csi.sock", --state-dir=/tmp/csi]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: MILLPOND_COORDINATOR
              value: "\
                millpond-coordinator-0.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-1.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-2.millpond-coordinator.$(NAMESPACE).svc:7000"
            - {name: MILLPOND_TOKEN_FILE, value: /etc/millpond/token/token}
            - {name: MILLPOND_STORE_ENV_DIR, value: /run/store-env}
          envFrom:
            - secretRef: {name: "millpond-store", optional: true}
          readinessProbe:
            exec: {command: [test, -S, "/csi/csi.sock"]}
            timeoutSeconds: 5
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: token, mountPath: /etc/millpond/token, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: millpond-store-env, mountPath: /run/store-env, readOnly: true}
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 20m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
        - name: provisioner
          image: "registry.k8s.io/sig-storage/csi-provisioner:v5.3.0"
          # Deleting a volume deletes each of its objects, which takes longer than the default of 10s.
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=5m]
          volumeMounts:
            - {name: socket, mountPath: /csi}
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
        - name: resizer
          image: "registry.k8s.io/sig-storage/csi-resizer:v1.14.0"
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --timeout=1m
            # Volumes grow while they are in use, so the resizer need not watch all pods.
            - --handle-volume-inuse-error=false
            # It needs kubelets of 1.32. With older ones, a second expansion would hang.
            - --feature-gates=RecoverVolumeExpansionFailure=false
          volumeMounts:
            - {name: socket, mountPath: /csi}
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
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: token, secret: {secretName: millpond-client-token}}
        - {name: tmp, emptyDir: {}}
        - {name: millpond-store-env, secret: {secretName: "millpond-store", optional: true}}
