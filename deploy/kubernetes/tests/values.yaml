# Values that take the branches of the chart which its defaults do not.
image: {repository: own/millpond, tag: 7, pullSecrets: [pull]}
listenAddress: "[::]"
zoneLabels: [example.com/rack, topology.kubernetes.io/zone]
hostNetwork: true
stores:
  serviceAccountAnnotations: {example.com/role: reader}
  podLabels: {example.com/egress: stores}
  workloadIdentity: {provider: aks, id: client}
  volumes: [{name: shared, persistentVolumeClaim: {claimName: shared}}]
  volumeMounts: [{name: shared, mountPath: /srv/shared}]
coordinator:
  replicas: 5
  args: [--block-size=8MiB]
  disk: {storageClass: fast}
cache:
  args: [--transport=tcp]
  resources: {requests: {memory: 1.5Gi}, limits: {memory: 1.5Gi}}
  disk: {count: 3, size: 3.5Ti, storageClass: nvme}
  drainSeconds: 0
  nodeSelector: {example.com/cache: "true"}
  tolerations: [{key: example.com/gpu, operator: Exists}]
csi:
  kubeletDir: /var/snap/kubelet
  preferOwnZone: false
  inlineEndpoints: ["http://minio.minio.svc:9000"]
  mounter: {otlpEndpoint: "http://collector.monitoring.svc:4317"}
  controller: {secrets: []}
  storageClass: {name: ""}
podMonitors: {enabled: true, labels: {release: prometheus}}
writeBack: {enabled: true}
gateway:
  enabled: true
  replicas: 3
  tlsSecret: certificate
  keysSecret: access-keys
  args: [--read-only, --staging-size=1GiB]
  service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
  resources: {limits: {memory: 2Gi}}
  disk: {size: 50Gi}
  nodeSelector: {example.com/gateway: "true"}
  tolerations: [{key: example.com/gpu, operator: Exists}]
