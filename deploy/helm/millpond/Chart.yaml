apiVersion: v2
name: millpond
description: A distributed block cache between object stores and GPU hosts, with a CSI driver
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.27.0-0"
