apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: millpond-nvme}
provisioner: kubernetes.io/no-provisioner
# The scheduler then chooses the host and its disk together.
volumeBindingMode: WaitForFirstConsumer
