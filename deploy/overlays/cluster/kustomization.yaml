# Copy this directory for each cluster and edit its watcher.yaml. Add a Corefile if the agents need a custom
# one. You can replace ../../base with another overlay, such as ../cert-manager or ../istio.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
components:
  - ../../components/tunnel # goes with expose: tunnel in watcher.yaml
  - ../../components/pod-identity # identifies clients by namespace and service account
  - ../../components/import # fails over ordinary Service names
configMapGenerator:
  - name: isthmus-watcher-config
    namespace: isthmus
    behavior: replace
    files: [watcher.yaml]
# Kubernetes before 1.34 does not support `PreferSameNode`: uncomment this patch. Queries then go to any
# agent.
# patches:
#   - target: {kind: Service, name: isthmus-dns}
#     patch: '[{"op": "remove", "path": "/spec/trafficDistribution"}]'
images:
  - {name: isthmus, newName: registry.example.com/isthmus, newTag: v0.1.0}
