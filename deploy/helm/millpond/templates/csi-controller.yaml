{{- if .Values.csi.enabled -}}
{{ include "millpond.serviceAccount" (list . "csi-controller" true) }}
---
# The rights of the provisioner and the resizer, without snapshots and attachments. The driver itself needs none.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Name }}-csi-controller
  labels: {{ include "millpond.labels" "csi-controller" }}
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
  name: {{ .Release.Name }}-csi-controller
  labels: {{ include "millpond.labels" "csi-controller" }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ .Release.Name }}-csi-controller}
subjects:
  - {kind: ServiceAccount, name: millpond-csi-controller, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "millpond.metadata" (list . "csi-controller") }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, delete]}
  {{- with .Values.csi.controller.secrets }}
  - {apiGroups: [""], resources: [secrets], resourceNames: {{ toJson . }}, verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "millpond.metadata" (list . "csi-controller") }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: millpond-csi-controller}
subjects:
  - {kind: ServiceAccount, name: millpond-csi-controller, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
{{ include "millpond.metadata" (list . "csi-controller") }}
spec:
  replicas: 1
  selector:
    matchLabels: {{ include "millpond.labels" "csi-controller" }}
  template:
    metadata:
      labels: {{- include "millpond.storePodLabels" (list . "csi-controller") | nindent 8 }}
      annotations: {kubectl.kubernetes.io/default-container: driver}
    spec:
      {{- include "millpond.pod" (list . "csi-controller" .Values.coordinator) | nindent 6 }}
      {{- include "millpond.user" . | nindent 6 }}
      containers:
        - name: driver
          {{- include "millpond.image" . | nindent 10 }}
          command: [millpond, csi, --controller, "--endpoint=unix:///csi/csi.sock", --state-dir=/tmp/csi]
          env:
            {{- include "millpond.coordinators" (list . "MILLPOND_COORDINATOR") | nindent 12 }}
            - {name: MILLPOND_TOKEN_FILE, value: /etc/millpond/token/token}
          {{- include "millpond.storeEnvironment" . | nindent 10 }}
          {{- include "millpond.socketProbe" "/csi/csi.sock" | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: token, mountPath: /etc/millpond/token, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- include "millpond.storeMounts" . | nindent 12 }}
          resources: {{- toYaml .Values.csi.controller.resources | nindent 12 }}
          {{- include "millpond.unprivileged" . | nindent 10 }}
        - name: provisioner
          image: {{ quote .Values.csi.sidecars.provisioner }}
          # Deleting a volume deletes each of its objects, which takes longer than the default of 10s.
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=5m]
          volumeMounts:
            - {name: socket, mountPath: /csi}
          resources: {{- toYaml .Values.csi.sidecars.resources | nindent 12 }}
          {{- include "millpond.unprivileged" . | nindent 10 }}
        - name: resizer
          image: {{ quote .Values.csi.sidecars.resizer }}
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --timeout=1m
            # Volumes grow while they are in use, so the resizer need not watch all pods.
            - --handle-volume-inuse-error=false
            {{- if contains ":v1." .Values.csi.sidecars.resizer }}
            # It needs kubelets of 1.32. With older ones, a second expansion would hang.
            - --feature-gates=RecoverVolumeExpansionFailure=false
            {{- end }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
          resources: {{- toYaml .Values.csi.sidecars.resources | nindent 12 }}
          {{- include "millpond.unprivileged" . | nindent 10 }}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: token, secret: {secretName: millpond-client-token}}
        - {name: tmp, emptyDir: {}}
        {{- include "millpond.storeVolumes" . | nindent 8 }}
{{- end }}
