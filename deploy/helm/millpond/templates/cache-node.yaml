{{- $disks := include "millpond.diskNames" .Values.cache.disk | splitList " " }}
{{- $keepsDisks := dig "persistent" true .Values.cache.disk -}}
{{ include "millpond.serviceAccount" (list . "cache-node" true) }}
---
# Lets a node that is stopped tell a restart from a scale-down.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "millpond.metadata" (list . "cache-node") }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [millpond-cache-node], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "millpond.metadata" (list . "cache-node") }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: millpond-cache-node}
subjects:
  - {kind: ServiceAccount, name: millpond-cache-node, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "millpond.metadata" (list . "cache-node") }}
spec:
  maxUnavailable: 1
  # No node is ready while the coordinators are down, and that must not keep hosts from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "millpond.labels" "cache-node" }}
---
# Clients do not use it: they learn the addresses of the nodes from the coordinators.
apiVersion: v1
kind: Service
{{ include "millpond.metadata" (list . "cache-node") }}
spec:
  clusterIP: None
  selector: {{ include "millpond.labels" "cache-node" }}
  ports:
    - {name: admin, port: 7101, targetPort: admin}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "millpond.metadata" (list . "cache-node") }}
spec:
  replicas: {{ .Values.cache.replicas }}
  serviceName: millpond-cache-node
  # Nodes that a scale-down removes then drain together, and send no blocks to each other.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{ include "millpond.labels" "cache-node" }}
  template:
    metadata:
      labels: {{- include "millpond.storePodLabels" (list . "cache-node") | nindent 8 }}
      annotations: {kubectl.kubernetes.io/default-container: cache-node}
    spec:
      {{- include "millpond.pod" (list . "cache-node" .Values.cache) | nindent 6 }}
      automountServiceAccountToken: false
      {{- if .Values.hostNetwork }}
      {{- include "millpond.hostNetwork" . | nindent 6 }}
      {{- end }}
      # Longer than MILLPOND_DRAIN_TIMEOUT, so that the node leaves the cluster before it is killed.
      terminationGracePeriodSeconds: {{ add .Values.cache.drainSeconds 30 }}
      {{- include "millpond.user" . | nindent 6 }}
      {{- include "millpond.spread" "cache-node" | nindent 6 }}
      initContainers:
        {{- include "millpond.zoneContainer" . | nindent 8 }}
      containers:
        - name: cache-node
          {{- include "millpond.image" . | nindent 10 }}
          command:
            - sh
            - -c
            - read -r MILLPOND_ZONE </run/zone/name && export MILLPOND_ZONE && exec "$0" "$@"
            - millpond-cache-node
            - --join=$(MILLPOND_COORDINATOR)
          {{- with .Values.cache.args }}
          args: {{ toJson . }}
          {{- end }}
          env:
            {{- include "millpond.coordinators" (list . "MILLPOND_COORDINATOR") | nindent 12 }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # On the host's network, the route to a coordinator's pod may start at an address that only this host knows.
            - {name: MILLPOND_ADVERTISE, value: "{{ eq .Values.listenAddress "[::]" | ternary "[$(POD_IP)]" "$(POD_IP)" }}:7100"}
            - {name: MILLPOND_TOKEN_FILE, value: /etc/millpond/token/token}
            - {name: MILLPOND_LISTEN, value: "{{ .Values.listenAddress }}:7100"}
            - {name: MILLPOND_ADMIN, value: "{{ .Values.listenAddress }}:7101"}
            - {name: MILLPOND_INSECURE_PLAINTEXT, value: "true"}
            - {name: MILLPOND_DATA_DIR, value: /var/lib/millpond/cache-node}
            - {name: MILLPOND_MEMORY, value: {{ include "millpond.part" (list .Values.cache.resources.limits.memory 75) }}}
            - {name: MILLPOND_DISK_CAPACITY, value: {{ include "millpond.part" (list .Values.cache.disk.size 90) }}}
            {{- with rest $disks }}
            - {name: MILLPOND_DISK, value: "/var/lib/millpond/cache-node/blocks{{ range . }},/mnt/{{ . }}/blocks{{ end }}"}
            {{- end }}
            {{- if not $keepsDisks }}
            - {name: MILLPOND_DRAIN_ON_EXIT, value: "true"}
            {{- end }}
            - {name: MILLPOND_DRAIN_TIMEOUT, value: {{ int .Values.cache.drainSeconds }}s}
          {{- include "millpond.storeEnvironment" . | nindent 10 }}
          ports:
            - {name: quic, containerPort: 7100, protocol: UDP}
            - {name: tcp, containerPort: 7100, protocol: TCP}
            - {name: admin, containerPort: 7101, protocol: TCP}
          {{- include "millpond.probes" . | nindent 10 }}
          {{- if $keepsDisks }}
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
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/millpond}
            {{- range rest $disks }}
            - {name: {{ . }}, mountPath: /mnt/{{ . }}}
            {{- end }}
            {{- if $keepsDisks }}
            - {name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- end }}
            - {name: token, mountPath: /etc/millpond/token, readOnly: true}
            - {name: zone, mountPath: /run/zone, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- include "millpond.storeMounts" . | nindent 12 }}
          resources: {{- toYaml .Values.cache.resources | nindent 12 }}
          {{- include "millpond.unprivileged" . | nindent 10 }}
      volumes:
        - {name: token, secret: {secretName: millpond-node-token}}
        - {name: tmp, emptyDir: {}}
        {{- include "millpond.zoneVolumes" . | nindent 8 }}
        {{- include "millpond.storeVolumes" . | nindent 8 }}
  {{- include "millpond.claim" (list "cache-node" .Values.cache.disk) }}
