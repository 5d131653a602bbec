# The tunnel does not use the API server, so it has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: isthmus-tunnel
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-tunnel
    app.kubernetes.io/part-of: isthmus
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: isthmus-tunnel
  namespace: isthmus
  labels: &labels
    app.kubernetes.io/name: isthmus-tunnel
    app.kubernetes.io/part-of: isthmus
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: isthmus-tunnel
  strategy:
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  template:
    metadata:
      labels: *labels
      annotations: # otherwise cluster-autoscaler never removes the node
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: snapshot
    spec:
      serviceAccountName: isthmus-tunnel
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-cluster-critical
      # A terminating Pod accepts new connections for at least 15 s, and drains open ones for 5 minutes.
      terminationGracePeriodSeconds: 325
      nodeSelector:
        kubernetes.io/os: linux
      # Each revision is spread by itself: with the old Pods counted, a rollout can end on one node. The first
      # constraint is strict, because the scheduler ignores all soft ones for a node without a zone label.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor # nodes that are dead, cordoned or reserved do not count
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: isthmus-tunnel
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: isthmus-tunnel
      tolerations: # the default is 300 s. This outlasts a restart of the kubelet
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 20}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 20}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532 # needed to read the key in the Secret
        sysctls:
          # Each imported service port has a listener between 20000 and 59999. This safe sysctl keeps
          # ephemeral ports out of that range.
          - name: net.ipv4.ip_local_port_range
            value: 1024 19999
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: tunnel
          image: isthmus:dev
          args:
            - tunnel
            - --watcher=isthmus-watcher.isthmus.svc:7946
            - --tls=/etc/isthmus-tls/tls.crt,/etc/isthmus-tls/tls.key,/etc/isthmus-tls/ca.crt
            - --listen=:7947
            - --http=:8080
            - --snapshot=/var/lib/isthmus
          env:
            - name: GOMEMLIMIT # below the memory limit, to collect garbage before an OOM kill
              value: 1800MiB
          ports:
            - name: tunnel
              containerPort: 7947
            - name: http
              containerPort: 8080
          livenessProbe: # lenient: a restart on a busy node would break all open connections
            httpGet:
              path: /healthz
              port: http
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            requests:
              cpu: 100m
              memory: 128Mi
            limits: # no CPU limit: throttling would add latency
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: tls
              mountPath: /etc/isthmus-tls
              readOnly: true
            - name: snapshot
              mountPath: /var/lib/isthmus
      volumes:
        - name: tls
          secret:
            secretName: isthmus-tunnel-tls
            defaultMode: 288 # 0440
        - name: snapshot # survives a container restart, not the Pod
          emptyDir:
            sizeLimit: 1Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: isthmus-tunnel
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-tunnel
    app.kubernetes.io/part-of: isthmus
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: isthmus-tunnel
---
# Watchers discover the tunnel Pods here, and point virtual IPs to them.
apiVersion: v1
kind: Service
metadata:
  name: isthmus-tunnel
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-tunnel
    app.kubernetes.io/part-of: isthmus
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack # or virtual IPs work in one family only
  selector:
    app.kubernetes.io/name: isthmus-tunnel
  ports:
    - name: tunnel
      port: 7947
      targetPort: tunnel
    - name: http
      port: 8080
      targetPort: http
