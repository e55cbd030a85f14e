apiVersion: v2
name: flotilla
description: A decentralised container registry
type: application
version: 0.11.0
appVersion: 0.11.0
kubeVersion: ">=1.25.0-0"
home: https://github.com/flotilla-registry/flotilla
sources:
  - https://github.com/flotilla-registry/flotilla
keywords: [registry, oci, docker, p2p, edge]
