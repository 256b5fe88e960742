# A small cluster for one host, as with kind or minikube. It requests less than one CPU and 2 GiB of memory.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
replicas:
  - {name: millpond-cache-node, count: 2}
patches:
  - path: resources.yaml
  - target: {kind: StatefulSet, name: millpond-cache-node}
    patch: |
      - {op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 5Gi}
