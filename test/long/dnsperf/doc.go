// Package dnsperf measures the CPU time per query of our agent and of CoreDNS's hosts plugin, under dnsperf. Both
// run in the same binary, with Corefiles that differ only in that plugin, and serve the same records. It also compares an agent
// that has the chart's Corefile with Knot DNS.
//
// The agent's table takes the full path: manifests of 1,000 services, a remote watcher, gossip over mutual TLS, the
// local watcher and its stream. The package has only tests; README.md explains how to run them.
package dnsperf
