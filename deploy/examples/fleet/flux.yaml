# For a Flux Kustomization that substitutes CLUSTER (postBuild), and generates the ConfigMap isthmus-values from values.yaml.
# RetryOnFailure needs Flux 2.7 or later.
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: isthmus, namespace: flux-system}
spec:
  url: https://github.com/isthmus-dns/isthmus
  ref: {branch: main} # add commit: the one that your image was built from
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
  install: {strategy: {name: RetryOnFailure}} # by default, one timeout is final
  upgrade: {strategy: {name: RetryOnFailure}}
  chart:
    spec:
      chart: deploy
      reconcileStrategy: Revision
      sourceRef: {kind: GitRepository, name: isthmus}
  valuesFrom: [{kind: ConfigMap, name: isthmus-values}]
  values: {cluster: "${CLUSTER}"}
