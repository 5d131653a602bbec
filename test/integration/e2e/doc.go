// Package e2e tests service discovery end to end on three real API servers. Each has the ServiceAccounts and RBAC of
// deploy/base, and real watcher and agent processes with its configuration, except for addresses and file names.
// Tests write to one cluster with client-go and query the agents of all three over UDP.
//
// There is no kubelet or controller manager: the tests write EndpointSlices, Nodes and load balancer statuses. They
// use the product as a black box, and import only its annotation names and its certificate issuer.
package e2e
