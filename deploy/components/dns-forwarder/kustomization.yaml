# A controller that adds the zone to the cluster DNS, and restores it after a platform upgrade. Add to your overlay:
#
#   components: [../../components/dns-forwarder]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [rbac.yaml, forwarder.yaml, network-policy.yaml]
