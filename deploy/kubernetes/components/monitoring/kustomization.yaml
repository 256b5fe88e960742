# Makes a Prometheus Operator scrape the coordinators and the cache nodes. Add it to any overlay.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - pod-monitors.yaml
