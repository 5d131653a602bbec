name: Bug
description: Isthmus does something other than its documentation says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Do not report a vulnerability here. [Report it privately](https://github.com/isthmus-dns/isthmus/security/advisories/new).
  - type: textarea
    id: symptom
    attributes:
      label: What happened
      description: What you did, what you expected, and what happened instead. Name the Service, the clients' cluster, and the time.
    validations:
      required: true
  - type: input
    id: installation
    attributes:
      label: Version and installation
      description: The output of `isthmus version`, and whether you installed with `isthmus connect`, Helm, kustomize or without Kubernetes.
    validations:
      required: true
  - type: textarea
    id: archives
    attributes:
      label: Bug report archives
      description: >-
        Run `isthmus bug-report --context CONTEXT` for the clients' cluster and for the servers', while the problem lasts, and attach the files.
        They have no Secrets, but they name your clusters, Services and addresses, and this issue is public:
        [read them first](https://github.com/isthmus-dns/isthmus/blob/main/docs/troubleshooting.md#report-a-bug).
        Without Kubernetes, paste the output of `isthmus status` and the logs.
