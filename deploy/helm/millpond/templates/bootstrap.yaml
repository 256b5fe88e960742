{{- define "millpond.bootstrapJob" -}}
backoffLimit: 10
activeDeadlineSeconds: 1800
template:
  metadata:
    labels: {{ include "millpond.labels" "bootstrap" }}
  spec:
    {{- include "millpond.pod" (list . "bootstrap" .Values.coordinator) | nindent 4 }}
    restartPolicy: OnFailure
    {{- include "millpond.user" . | nindent 4 }}
    containers:
      - name: bootstrap
        {{- include "millpond.image" . | nindent 8 }}
        command: [millpond, kubernetes, bootstrap, {{ print "--ttl=" .Values.bootstrap.tokenTTL | quote }}]
        env:
          {{- include "millpond.coordinators" (list . "MILLPOND_COORDINATOR") | nindent 10 }}
        {{- include "millpond.smallResources" . | nindent 8 }}
        {{- include "millpond.unprivileged" . | nindent 8 }}
{{- end }}

{{- $job := include "millpond.bootstrapJob" . -}}
{{ include "millpond.serviceAccount" (list . "bootstrap" false) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "millpond.metadata" (list . "bootstrap") }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [millpond-group, millpond-node-token, millpond-client-token, millpond-operator-token]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "millpond.metadata" (list . "bootstrap") }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: millpond-bootstrap}
subjects:
  - {kind: ServiceAccount, name: millpond-bootstrap, namespace: {{ quote .Release.Namespace }}}
---
# Creates the Secrets for which all other pods wait.
apiVersion: batch/v1
kind: Job
{{- if .Values.bootstrap.deleteAfterSeconds }}
{{ include "millpond.metadata" (list . "bootstrap") }}
spec:
  # A Job cannot be changed, so it must be gone when the next version is applied.
  ttlSecondsAfterFinished: {{ int .Values.bootstrap.deleteAfterSeconds }}
{{- else }}
{{- /* A Job cannot be changed. A hook would not do: `helm --wait` runs it only after the other pods are ready. */}}
metadata:
  name: millpond-bootstrap-{{ print .Release.Revision $job | sha256sum | trunc 8 }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "millpond.labels" "bootstrap" }}
spec:
{{- end }}
  {{- $job | nindent 2 }}
---
# Runs the same command, which replaces tokens before they expire.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: millpond-renew-tokens
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "millpond.labels" "bootstrap" }}
spec:
  schedule: {{ quote .Values.bootstrap.schedule }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      {{- $job | nindent 6 }}
