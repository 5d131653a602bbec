# For a Flux Kustomization that substitutes CLUSTER (postBuild), and generates the ConfigMap isthmus-values from values.yaml.
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: isthmus, namespace: flux-system}
spec:
  url: https://github.com/isthmus-dns/isthmus
  ref: {tag: v0.1.0}
  interval: 1h
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: isthmus, namespace: flux-system}
spec:
  releaseName: isthmus
  targetNamespace: isthmus
  interval: 10m
  timeout: 15m # a new load balancer
  chart:
    spec:
      chart: deploy
      reconcileStrategy: Revision
      sourceRef: {kind: GitRepository, name: isthmus}
  valuesFrom: [{kind: ConfigMap, name: isthmus-values}]
  values: {cluster: "${CLUSTER}"}
