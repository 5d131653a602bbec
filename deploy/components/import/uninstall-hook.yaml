# Only for Helm: `helm uninstall` fails while Services are routed, because their EndpointSlices would be deleted
# with the ClusterRole isthmus-import. Helm's error has only the name of the Job, and its log has the remedy,
# and the command that repairs the release, which _change.tpl passes in the environment.
apiVersion: batch/v1
kind: Job
metadata:
  name: isthmus-refuse-while-routed
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-refuse-while-routed
    app.kubernetes.io/part-of: isthmus
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed # Helm 3.18 and later print the log
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 120
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: # without part-of, by which the Service isthmus-gossip selects
        app.kubernetes.io/name: isthmus-refuse-while-routed
        sidecar.istio.io/inject: "false"
    spec:
      restartPolicy: Never
      serviceAccountName: isthmus-watcher # it may list Services
      automountServiceAccountToken: true
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: check
          image: isthmus:dev
          args: [failover, uninstall-check]
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
