// Package rollout upgrades two clusters from the previous release and rolls them back, one process
// at a time, and sends traffic through their tunnels after each step.
//
// Each cluster has a real API server, and two watchers, agents and tunnels. Each tunnel has a
// network namespace, as a Pod does. The test does the work of the controllers and of kube-proxy.
package rollout
