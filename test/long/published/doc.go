// Package published tests published host names as visitors see them, through Unbound and BIND.
//
// Each test has an Internet of its own, made of network namespaces without a route out. Knot DNS serves its root and example.com,
// which delegates apps.example.com to the name servers of two clusters. In the outages, these have IPv6 too, nginx is their ingress,
// and visitors fetch pages over HTTPS. The package has only tests.
// `make published` runs all of them, and `make integration` the short ones.
package published
