# Made by `.ci/kubernetes format` from deploy/helm/millpond/templates/bootstrap.yaml.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: millpond-bootstrap
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: bootstrap}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: millpond-bootstrap
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: bootstrap}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [millpond-group, millpond-node-token, millpond-client-token, millpond-operator-token]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: millpond-bootstrap
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: bootstrap}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: millpond-bootstrap}
subjects:
  - {kind: ServiceAccount, name: millpond-bootstrap, namespace: "millpond"}
---
# Creates the Secrets for which all other pods wait.
apiVersion: batch/v1
kind: Job
metadata:
  name: millpond-bootstrap
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: bootstrap}
spec:
  # A Job cannot be changed, so it must be gone when the next version is applied.
  ttlSecondsAfterFinished: 30
  backoffLimit: 10
  activeDeadlineSeconds: 1800
  template:
    metadata:
      labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: bootstrap}
    spec:
      serviceAccountName: millpond-bootstrap
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      restartPolicy: OnFailure
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise the kubelet visits every file of a disk at each start, and opens private keys to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: bootstrap
          image: "millpond:0.10.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [millpond, kubernetes, bootstrap, "--ttl=365days"]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: MILLPOND_COORDINATOR
              value: "\
                millpond-coordinator-0.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-1.millpond-coordinator.$(NAMESPACE).svc:7000,\
                millpond-coordinator-2.millpond-coordinator.$(NAMESPACE).svc:7000"
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
---
# Runs the same command, which replaces tokens before they expire.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: millpond-renew-tokens
  namespace: "millpond"
  labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: bootstrap}
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 10
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels: {app.kubernetes.io/name: millpond, app.kubernetes.io/component: bootstrap}
        spec:
          serviceAccountName: millpond-bootstrap
          enableServiceLinks: false
          nodeSelector:
            kubernetes.io/os: linux
          restartPolicy: OnFailure
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            # Otherwise the kubelet visits every file of a disk at each start, and opens private keys to the group.
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: bootstrap
              image: "millpond:0.10.0"
              imagePullPolicy: IfNotPresent
              terminationMessagePolicy: FallbackToLogsOnError
              command: [millpond, kubernetes, bootstrap, "--ttl=365days"]
              env:
                - name: NAMESPACE
                  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
                - name: MILLPOND_COORDINATOR
                  value: "\
                    millpond-coordinator-0.millpond-coordinator.$(NAMESPACE).svc:7000,\
                    millpond-coordinator-1.millpond-coordinator.$(NAMESPACE).svc:7000,\
                    millpond-coordinator-2.millpond-coordinator.$(NAMESPACE).svc:7000"
              resources:
                requests: {cpu: 10m, memory: 32Mi}
                limits: {memory: 256Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
