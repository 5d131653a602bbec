// Package clusters tests the product on full Kubernetes clusters whose Pods can't reach one another. It installs
// Isthmus with the commands of deploy/README.md, and sends queries from Pods.
//
// The clusters come from the rig (test/tools/rig), or from the given kubeconfigs. The tests import no package of the product.
package clusters
