# Lets the watcher list and watch Pods, so that the tunnel knows the namespace and service account of each
# local client. Without it, these clients match only whole-cluster entries of isthmus.dev/clients. Add to
# your overlay:
#
#   components: [../../components/pod-identity]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [rbac.yaml]
