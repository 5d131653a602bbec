// Package kubetest starts a real Kubernetes API server on a real etcd for
// tests: RBAC on, own certificates, loopback only. There is no controller
// manager, scheduler or kubelet, so a test writes EndpointSlices, Nodes and
// load-balancer statuses itself, and decides when.
//
// The environment variable ISTHMUS_KUBE names the wrapper that test/tools/kube/install
// makes, which runs both; without it, tests are skipped.
package kubetest
