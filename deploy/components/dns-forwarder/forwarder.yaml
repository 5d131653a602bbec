apiVersion: apps/v1
kind: Deployment
metadata:
  name: isthmus-dns-forwarder
  namespace: isthmus
  labels: &labels
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
spec:
  replicas: 1
  strategy:
    type: Recreate # two would delete each other's trial Pods
  selector:
    matchLabels:
      app.kubernetes.io/name: isthmus-dns-forwarder
  template:
    metadata:
      labels: *labels
    spec:
      serviceAccountName: isthmus-dns-forwarder
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: forwarder
          image: isthmus:dev
          args: [forward-dns, --http=:8080, --namespace=isthmus, --zone=global]
          livenessProbe:
            httpGet:
              path: /healthz
              port: 8080
            timeoutSeconds: 10
          readinessProbe:
            httpGet:
              path: /readyz
              port: 8080
            periodSeconds: 2
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
