# Lets the watcher add EndpointSlices to the Services that have the annotation isthmus.dev/import. Add to
# your overlay:
#
#   components: [../../components/import]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [rbac.yaml]
