apiVersion: apps/v1
kind: Deployment
metadata:
  name: isthmus-watcher
  namespace: isthmus
  labels: &labels
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
spec:
  # The leader publishes, the standby takes over within 14 s, and both serve agents. They share the address of
  # isthmus-gossip, and forward connections that are meant for each other (gossip.siblings). One replica is
  # enough if brief outages are acceptable: agents serve their last known records.
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: isthmus-watcher
  strategy:
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  template:
    metadata:
      labels: *labels
      annotations: # otherwise cluster-autoscaler never removes the node
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: state
    spec:
      serviceAccountName: isthmus-watcher
      enableServiceLinks: false
      priorityClassName: system-cluster-critical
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
              app.kubernetes.io/name: isthmus-watcher
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: isthmus-watcher
      tolerations: # the default is 300 s. This outlasts a restart of the kubelet
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 20}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 20}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532 # needed to read the key in the Secret
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: watcher
          image: isthmus:dev
          args: [watch, -c, /etc/isthmus/watcher.yaml]
          env:
            - name: POD_NAME # this replica's name in the Lease
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE # where the Lease and the epoch are
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: NODE_NAME # its address is advertised if isthmus-gossip is a NodePort Service
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # As for agents: the heap is mostly a table that rarely changes.
            - name: GOGC
              value: "50"
            - name: GOMEMLIMIT # below the memory limit, to collect garbage before an OOM kill
              value: 460MiB
          ports:
            - name: gossip
              containerPort: 7946
            - name: http
              containerPort: 8080
          startupProbe: # the initial list is slow in a large cluster
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            timeoutSeconds: 10 # do not restart just because the node is busy
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2 # clients wait for this when the cluster takes over a name
            failureThreshold: 8
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
            limits: # no CPU limit: throttling would delay updates
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: config
              mountPath: /etc/isthmus
              readOnly: true
            - name: tls # beside the configuration: a volume can't be mounted inside a read-only one
              mountPath: /etc/isthmus-tls
              readOnly: true
            - name: state
              mountPath: /var/lib/isthmus
      volumes:
        - name: config
          configMap:
            name: isthmus-watcher-config
        - name: tls
          secret:
            secretName: isthmus-watcher-tls
            defaultMode: 288 # 0440
        - name: state
          emptyDir:
            sizeLimit: 1Gi
