# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/coordinator.yaml.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: millpond-coordinator
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: millpond-coordinator
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
---
apiVersion: v1
kind: Service
metadata:
  name: millpond-coordinator
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
spec:
  clusterIP: None
  # A coordinator becomes ready only after it has found the others by their names.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
  ports:
    - {name: control, port: 7000, targetPort: control}
    - {name: admin, port: 7001, targetPort: admin}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: millpond-coordinator
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
spec:
  replicas: 3
  serviceName: millpond-coordinator
  # The group is founded once all run, so the first must not wait to be ready. Upgrades still go one by one.
  podManagementPolicy: Parallel
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
      annotations: {kubectl.kubernetes.io/default-container: coordinator}
    spec:
      serviceAccountName: millpond-coordinator
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      automountServiceAccountToken: false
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
                  matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
      initContainers:
        # The coordinator refuses a secret that a group can read, and the files of a Secret belong to root and fsGroup.
        - name: secret
          image: "millpond:0.10.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [sh, -c, "install -m 600 /etc/millpond/group/* /run/group/"]
          volumeMounts:
            - {name: group, mountPath: /etc/millpond/group, readOnly: true}
            - {name: private-group, mountPath: /run/group}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      containers:
        - name: coordinator
          image: "millpond:0.10.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [millpond-coordinator, --peers=$(PEERS)]
          # Settings are variables, so that patches find them by name, and flags in `args` override them.
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: PEERS
              value: "\
                millpond-coordinator-0.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-1.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-2.millpond-coordinator.$(NAMESPACE).svc:7000"
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: MILLPOND_ADVERTISE, value: "$(POD_NAME).millpond-coordinator.$(NAMESPACE).svc:7000"}
            - {name: MILLPOND_LISTEN, value: "0.0.0.0:7000"}
            - {name: MILLPOND_ADMIN, value: "0.0.0.0:7001"}
            - {name: MILLPOND_INSECURE_PLAINTEXT, value: "true"}
            - {name: MILLPOND_SECRET_FILE, value: /run/group/group.secret}
            - {name: MILLPOND_DATA_DIR, value: /var/lib/millpond/coordinator}
            # A restarted leader waits twice this time for the nodes, to which DNS may give its old address for 30s.
            - {name: MILLPOND_DEATH_TIMEOUT, value: 20s}
          ports:
            - {name: control, containerPort: 7000}
            - {name: admin, containerPort: 7001}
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
          volumeMounts:
            - {name: data, mountPath: /var/lib/millpond}
            - {name: private-group, mountPath: /run/group, readOnly: true}
            - {name: tmp, mountPath: /tmp}
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - {name: group, secret: {secretName: millpond-group}}
        - {name: private-group, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: coordinator}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
