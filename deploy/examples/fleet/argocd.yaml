# Installs Isthmus in each cluster that Argo CD knows with the label isthmus=true, under its name there.
apiVersion: argoproj.io/v1alpha1
kind: ApplicationSet
metadata: {name: isthmus, namespace: argocd}
spec:
  goTemplate: true
  goTemplateOptions: [missingkey=error]
  # Otherwise removing a cluster's label deletes its state, and leaves its DNS forwarding to a dead address.
  syncPolicy: {preserveResourcesOnDeletion: true}
  generators:
    - clusters:
        selector: {matchLabels: {isthmus: "true"}}
  template:
    metadata: {name: "isthmus-{{ .nameNormalized }}"}
    spec:
      project: default
      destination: {server: "{{ .server }}", namespace: isthmus}
      sources:
        - repoURL: https://github.com/isthmus-dns/isthmus
          targetRevision: main # better: the commit that your image was built from
          path: deploy
          helm:
            releaseName: isthmus
            valueFiles: [$fleet/isthmus/values.yaml]
            parameters: [{name: cluster, value: "{{ .nameNormalized }}", forceString: true}]
        - {repoURL: "https://git.example.net/platform/fleet", targetRevision: main, ref: fleet}
      syncPolicy:
        automated: {prune: true, selfHeal: true}
        syncOptions: [PruneLast=true] # old Pods need their ConfigMaps until the new ones are ready
