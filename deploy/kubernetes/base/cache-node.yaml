# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/cache-node.yaml.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: millpond-cache-node
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
spec:
  maxUnavailable: 1
  # No node is ready while the coordinators are down, and that must not keep hosts from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: millpond-cache-node
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
---
# Lets a node that is stopped tell a restart from a scale-down.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: millpond-cache-node
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [millpond-cache-node], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: millpond-cache-node
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: millpond-cache-node}
subjects:
  - {kind: ServiceAccount, name: millpond-cache-node, namespace: "millpond"}
---
# Clients do not use it: they learn the addresses of the nodes from the coordinators.
apiVersion: v1
kind: Service
metadata:
  name: millpond-cache-node
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
  ports:
    - {name: admin, port: 7101, targetPort: admin}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: millpond-cache-node
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
spec:
  replicas: 3
  serviceName: millpond-cache-node
  # Nodes that a scale-down removes then drain together, and send no blocks to each other.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: cache-node
        app.kubernetes.io/name: millpond
      annotations: {kubectl.kubernetes.io/default-container: cache-node}
    spec:
      serviceAccountName: millpond-cache-node
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      automountServiceAccountToken: false
      # Longer than MILLPOND_DRAIN_TIMEOUT, so that the node leaves the cluster before it is killed.
      terminationGracePeriodSeconds: 630
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise the kubelet visits every file of a disk at each start, and opens private keys to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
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
        - name: cache-node
          image: "millpond:0.10.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command:
            - sh
            - -c
            - read -r MILLPOND_ZONE </run/zone/name && export MILLPOND_ZONE && exec "$0" "$@"
            - millpond-cache-node
            - --join=$(MILLPOND_COORDINATOR)
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: MILLPOND_COORDINATOR
              value: "\
                millpond-coordinator-0.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-1.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-2.millpond-coordinator.$(NAMESPACE).svc:7000"
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # On the host's network, the route to a coordinator's pod may start at an address that only this host knows.
            - {name: MILLPOND_ADVERTISE, value: "$(POD_IP):7100"}
            - {name: MILLPOND_TOKEN_FILE, value: /etc/millpond/token/token}
            - {name: MILLPOND_LISTEN, value: "0.0.0.0:7100"}
            - {name: MILLPOND_ADMIN, value: "0.0.0.0:7101"}
            - {name: MILLPOND_INSECURE_PLAINTEXT, value: "true"}
            - {name: MILLPOND_DATA_DIR, value: /var/lib/millpond/cache-node}
            - {name: MILLPOND_MEMORY, value: 3072MiB}
            - {name: MILLPOND_DISK_CAPACITY, value: 92160MiB}
            - {name: MILLPOND_DRAIN_TIMEOUT, value: 600s}
            - {name: MILLPOND_STORE_ENV_DIR, value: /run/store-env}
          envFrom:
            - secretRef: {name: "millpond-store", optional: true}
          ports:
            - {name: quic, containerPort: 7100, protocol: UDP}
            - {name: tcp, containerPort: 7100, protocol: TCP}
            - {name: admin, containerPort: 7101, protocol: TCP}
          # The readiness depends on other pods, so only the answer of the process itself decides on a restart.
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 1
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
          # Drains unless the pod is known to return. After `millpond node drain` it would own no blocks if it did.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    [ "$(millpond kubernetes stop-reason --timeout=5s "$POD_NAME" "$NODE_NAME")" = restart ]
                    || : >"$MILLPOND_DATA_DIR/drain-on-exit"
          volumeMounts:
            - {name: data, mountPath: /var/lib/millpond}
            - {name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: token, mountPath: /etc/millpond/token, readOnly: true}
            - {name: zone, mountPath: /run/zone, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: millpond-store-env, mountPath: /run/store-env, readOnly: true}
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: 500m
              memory: 4Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - {name: token, secret: {secretName: millpond-node-token}}
        - {name: tmp, emptyDir: {}}
        - {name: zone, emptyDir: {}}
        # Mounted only in the containers that call the API server.
        - name: kubernetes-api
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        - {name: millpond-store-env, secret: {secretName: "millpond-store", optional: true}}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: cache-node}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Gi}}
