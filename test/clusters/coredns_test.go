package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// loadCoreDNS brings the nodes an image of each version. As in the original ones, an ordinary user
// may open port 53 by a capability of the file.
func (r rig) loadCoreDNS(t testing.TB, versions []string, dir string) {
	t.Helper()
	archives := []string{"load"}
	for _, version := range versions {
		archive := filepath.Join(dir, "coredns-"+version+".tar")
		r.mustRun(t, "image", "-user", "65532", "-net-bind-cap", "rig.local/coredns:"+version, archive, filepath.Join(os.Getenv(corednsEnv), version)+":/coredns")
		archives = append(archives, archive)
	}
	r.mustRun(t, archives...)
}

// installCoreDNS installs CoreDNS as kubeadm does.
func (c *cluster) installCoreDNS(version string) error {
	objects := strings.NewReplacer("VERSION", version, "CLUSTER_IP", c.stack.clusterDNS()).Replace(kubeadmDNS)
	_, err := c.shell("", "kubectl apply -f -", objects)
	if err == nil {
		_, err = c.shell("", fmt.Sprintf("kubectl -n kube-system rollout status deployment/coredns --timeout=%s", waitTimeout), "")
	}
	return err
}

// nodeLocalDNS makes each node's Pods use a CoreDNS on the same node. Otherwise a node failure would lose queries of
// other nodes' Pods, which would be attributed to Isthmus.
func (f *fleet) nodeLocalDNS(t testing.TB) {
	t.Helper()
	each(t, f.clusters, func(c *cluster) error {
		_, err := c.shell("", "kubectl -n kube-system patch deployment coredns --patch-file /dev/stdin", onePerNode)
		if err == nil {
			_, err = c.shell("", `kubectl -n kube-system rollout status deployment/coredns --timeout=2m &&
				kubectl -n kube-system patch service kube-dns -p '{"spec": {"internalTrafficPolicy": "Local"}}'`, "")
		}
		return err
	})
}

const onePerNode = `
spec:
  strategy: {rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}}
  template:
    spec:
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {k8s-app: kube-dns}}, matchLabelKeys: [pod-template-hash]}
`

// kubeadmDNS has the objects that kubeadm creates, and the Corefile of Kubernetes 1.34.
const kubeadmDNS = `
apiVersion: v1
kind: ServiceAccount
metadata: {name: coredns, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: system:coredns}
rules:
  - {apiGroups: [""], resources: [endpoints, services, pods, namespaces], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: system:coredns}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: system:coredns}
subjects: [{kind: ServiceAccount, name: coredns, namespace: kube-system}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, namespace: kube-system}
data:
  Corefile: |
    .:53 {
        errors
        health {
           lameduck 5s
        }
        ready
        kubernetes cluster.local in-addr.arpa ip6.arpa {
           pods insecure
           fallthrough in-addr.arpa ip6.arpa
           ttl 30
        }
        prometheus :9153
        forward . /etc/resolv.conf {
           max_concurrent 1000
        }
        cache 30 {
           disable success cluster.local
           disable denial cluster.local
        }
        loop
        reload
        loadbalance
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: coredns, namespace: kube-system, labels: {k8s-app: kube-dns}}
spec:
  replicas: 2
  selector: {matchLabels: {k8s-app: kube-dns}}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  template:
    metadata: {labels: {k8s-app: kube-dns}}
    spec:
      serviceAccountName: coredns
      priorityClassName: system-cluster-critical
      dnsPolicy: Default
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
        - {key: CriticalAddonsOnly, operator: Exists}
        - {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchExpressions: [{key: k8s-app, operator: In, values: [kube-dns]}]}
      containers:
        - name: coredns
          image: rig.local/coredns:VERSION
          imagePullPolicy: IfNotPresent
          args: [-conf, /etc/coredns/Corefile]
          resources: {requests: {cpu: 100m, memory: 70Mi}, limits: {memory: 170Mi}}
          ports:
            - {name: dns, containerPort: 53, protocol: UDP}
            - {name: dns-tcp, containerPort: 53}
            - {name: metrics, containerPort: 9153}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {add: [NET_BIND_SERVICE], drop: [ALL]}
          livenessProbe: {httpGet: {path: /health, port: 8080}, initialDelaySeconds: 60, timeoutSeconds: 5, failureThreshold: 5}
          readinessProbe: {httpGet: {path: /ready, port: 8181}}
          volumeMounts: [{name: config-volume, mountPath: /etc/coredns, readOnly: true}]
      volumes: [{name: config-volume, configMap: {name: coredns, items: [{key: Corefile, path: Corefile}]}}]
---
apiVersion: v1
kind: Service
metadata:
  name: kube-dns
  namespace: kube-system
  labels: {k8s-app: kube-dns, kubernetes.io/cluster-service: "true", kubernetes.io/name: CoreDNS}
  annotations: {prometheus.io/port: "9153", prometheus.io/scrape: "true"}
spec:
  clusterIP: "CLUSTER_IP"
  selector: {k8s-app: kube-dns}
  ports:
    - {name: dns, port: 53, protocol: UDP}
    - {name: dns-tcp, port: 53}
    - {name: metrics, port: 9153}
`
