apiVersion: v2
name: corten
description: A hosted Corten control plane (store, API servers, scheduler, controllers) that hosts elsewhere join as nodes
type: application
version: 0.3.0
appVersion: "0.3.0"
# Without -0, versions of managed clusters such as v1.31.2-gke.100 count as pre-releases and are refused.
kubeVersion: ">=1.29.0-0"
keywords: [kubernetes, control-plane]
annotations:
  licenses: Apache-2.0
