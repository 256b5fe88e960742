{{- /* After `helm upgrade --reuse-values` from a chart without a gateway, the whole section is missing. */}}
{{- if (.Values.gateway).enabled -}}
{{- $gateway := .Values.gateway }}
{{- /* Not in checks.yaml, which Helm renders after this file. */}}
{{- if not (and $gateway.service $gateway.resources $gateway.disk) }}
{{- fail "the defaults of gateway.service, gateway.resources or gateway.disk are missing: upgrade with --reset-then-reuse-values, not --reuse-values" }}
{{- end -}}
{{ include "millpond.serviceAccount" (list . "gateway" true) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "millpond.metadata" (list . "gateway") }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "millpond.labels" "gateway" }}
---
# Gateways keep no state, so each request may reach any of them. The port admin asks for no key, and is left out.
apiVersion: v1
kind: Service
{{ include "millpond.metadata" (list . "gateway") }}
  {{- with $gateway.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $gateway.service.type }}
  selector: {{ include "millpond.labels" "gateway" }}
  ports:
    - {name: {{ include "millpond.gatewayScheme" . }}, port: 9000, targetPort: gateway}
---
apiVersion: apps/v1
kind: Deployment
{{ include "millpond.metadata" (list . "gateway") }}
spec:
  replicas: {{ $gateway.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  selector:
    matchLabels: {{ include "millpond.labels" "gateway" }}
  template:
    metadata:
      labels: {{- include "millpond.storePodLabels" (list . "gateway") | nindent 8 }}
    spec:
      {{- include "millpond.pod" (list . "gateway" $gateway) | nindent 6 }}
      automountServiceAccountToken: false
      # Longer than the preStop hook and the 25s that requests in progress have after SIGTERM.
      terminationGracePeriodSeconds: 45
      {{- include "millpond.user" . | nindent 6 }}
      {{- include "millpond.spread" "gateway" | nindent 6 }}
      containers:
        - name: gateway
          {{- include "millpond.image" . | nindent 10 }}
          command: [millpond, gateway]
          {{- with $gateway.args }}
          args: {{ toJson . }}
          {{- end }}
          # Settings are variables, so that flags in `args` override them.
          env:
            {{- include "millpond.coordinators" (list . "MILLPOND_COORDINATOR") | nindent 12 }}
            - {name: MILLPOND_TOKEN_FILE, value: /etc/millpond/token/token}
            - {name: MILLPOND_GATEWAY__LISTEN, value: "{{ .Values.listenAddress }}:9000"}
            - {name: MILLPOND_GATEWAY__ADMIN, value: "{{ .Values.listenAddress }}:7201"}
            # The port admin always needs this. With a certificate, port 9000 still accepts only TLS.
            - {name: MILLPOND_GATEWAY__INSECURE_PLAINTEXT, value: "true"}
            {{- if $gateway.tlsSecret }}
            - {name: MILLPOND_GATEWAY__TLS_CERTIFICATE, value: /etc/millpond/tls/tls.crt}
            - {name: MILLPOND_GATEWAY__TLS_KEY, value: /etc/millpond/tls/tls.key}
            {{- end }}
            {{- with $gateway.keysSecret }}
            # Not --keys: it refuses a file that a group can read, and the files of a Secret belong to root and fsGroup.
            - name: MILLPOND_GATEWAY_KEYS
              valueFrom: {secretKeyRef: {name: {{ quote . }}, key: keys}}
            {{- end }}
            - {name: MILLPOND_GATEWAY__STATE_DIR, value: /var/lib/millpond/gateway}
            - {name: MILLPOND_GATEWAY__MEMORY_LIMIT, value: {{ include "millpond.part" (list $gateway.resources.limits.memory 75) }}}
            - {name: MILLPOND_GATEWAY__STAGING_SIZE, value: {{ include "millpond.part" (list $gateway.disk.size 90) }}}
          {{- include "millpond.storeEnvironment" . | nindent 10 }}
          ports:
            - {name: gateway, containerPort: 9000}
            - {name: admin, containerPort: 7201}
          {{- include "millpond.probes" . | nindent 10 }}
          lifecycle:
            # After SIGTERM the gateway accepts no connection, so the hosts must first drop it from the Service.
            preStop: {exec: {command: [sleep, "10"]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/millpond}
            - {name: token, mountPath: /etc/millpond/token, readOnly: true}
            {{- if $gateway.tlsSecret }}
            - {name: millpond-tls, mountPath: /etc/millpond/tls, readOnly: true}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
            {{- include "millpond.storeMounts" . | nindent 12 }}
          resources: {{- toYaml $gateway.resources | nindent 12 }}
          {{- include "millpond.unprivileged" . | nindent 10 }}
      volumes:
        - {name: data, emptyDir: {sizeLimit: {{ $gateway.disk.size }}}}
        - {name: token, secret: {secretName: millpond-client-token}}
        {{- with $gateway.tlsSecret }}
        - {name: millpond-tls, secret: {secretName: {{ quote . }}}}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- include "millpond.storeVolumes" . | nindent 8 }}
{{- end }}
