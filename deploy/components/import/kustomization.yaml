# Lets the watcher add EndpointSlices to the Services that have the annotation isthmus.dev/import. Add to
# your overlay:
#
#   components: [../../components/import]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [rbac.yaml]
# Argo CD and Flux must not remove by accident what routed Services need.
patches:
  - target:
      kind: Namespace|Deployment|ServiceAccount|Role|RoleBinding|ClusterRole|ClusterRoleBinding
      name: isthmus|isthmus-import|isthmus-watcher|isthmus-tunnel
      labelSelector: app.kubernetes.io/part-of=isthmus
    patch: |
      apiVersion: v1
      kind: Any
      metadata:
        name: any
        annotations:
          argocd.argoproj.io/sync-options: Prune=confirm,Delete=confirm
          kustomize.toolkit.fluxcd.io/prune: disabled
