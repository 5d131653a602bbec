apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: isthmus-agent
  namespace: isthmus
  labels: &labels
    app.kubernetes.io/name: isthmus-agent
    app.kubernetes.io/part-of: isthmus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: isthmus-agent
  updateStrategy:
    rollingUpdate: # the new agent answers before the old one of its node goes
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels: *labels
    spec:
      serviceAccountName: isthmus-agent
      automountServiceAccountToken: false
      enableServiceLinks: false # hundreds of variables in a large namespace, and none is read
      # A node without its agent has no names of other clusters: evict nearly
      # everything else before it.
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 35 # the Corefile's lame duck, and then the table is saved
      nodeSelector:
        kubernetes.io/os: linux
      tolerations: # Pods of every node ask their own node's agent
        - operator: Exists
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532 # or the key of the Secret could not be read
        sysctls: # port 53 for a user that is not root; a safe sysctl
          - name: net.ipv4.ip_unprivileged_port_start
            value: "53"
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: agent
          image: isthmus:dev
          args: [dns, --conf, /etc/isthmus/Corefile]
          env:
            # The table is nearly all of the heap and hardly changes, so that
            # Go's default of 100 keeps as much room for garbage as the table
            # takes. Where nodes ask tens of thousands of names a second, and
            # have memory for it, 100 saves some per cent of processor time.
            - name: GOGC
              value: "25"
            - name: GOMEMLIMIT # below the limit: collect more before the kernel kills
              value: 230MiB
          ports:
            - name: dns
              containerPort: 53
              protocol: UDP
            - name: dns-tcp
              containerPort: 53
            - name: health
              containerPort: 8080
            - name: ready
              containerPort: 8181
            - name: metrics
              containerPort: 9153
          livenessProbe:
            httpGet:
              path: /health
              port: health
            initialDelaySeconds: 120 # it reads its copy of the table first: half a minute for a million services
            timeoutSeconds: 10 # a busy node is no reason to start again
            failureThreshold: 5
          readinessProbe:
            httpGet:
              path: /ready
              port: ready
            # An agent that is told to stop says at once that it is not ready,
            # and answers on for as long as its lame duck lasts. Before that
            # ends, three probes must have failed and kube-proxy have heard of
            # it: it leaves UDP flows with a Pod that terminates until then.
            # On a busy cluster that takes more than ten seconds.
            periodSeconds: 1
            failureThreshold: 3
          resources:
            requests:
              cpu: 50m
              memory: 48Mi
            limits: # none on CPU: throttling would delay answers
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [NET_BIND_SERVICE]
          volumeMounts:
            - name: config
              mountPath: /etc/isthmus
              readOnly: true
            - name: tls # beside the configuration: a volume can't be mounted inside a read-only one
              mountPath: /etc/isthmus-tls
              readOnly: true
            - name: snapshot
              mountPath: /var/lib/isthmus
      volumes:
        - name: config
          configMap:
            name: isthmus-agent-config
        - name: tls
          secret:
            secretName: isthmus-agent-tls
            defaultMode: 288 # 0440
        - name: snapshot # outlives a crash of the container, not the Pod
          emptyDir:
            sizeLimit: 1Gi
