// Package demo runs four clusters on loopback in one process. The watchers, their gossip over
// mutual TLS and the DNS servers are real. Small HTTP servers listen at the addresses that DNS
// answers. Directories of manifests replace Kubernetes.
package demo
