// Package proxy carries TCP connections and UDP datagrams between clusters, through one port of
// each cluster, encrypted with the certificates of gossip/trust.
//
// A Router says which clusters may take a client's connection, and a Gate which server a remote
// cluster's connection goes to. So the package knows neither DNS nor Kubernetes, and no policy.
//
//	client ─▶ Forward ─▶ Router ─▶ stream ═══ shared link, TLS 1.3 ═══▶ Gate ─▶ server
//
// A link is a TLS connection between two tunnels, a stream is one client connection on a link, and a
// flow is the datagrams of one client port. README.md describes the protocol. The files v1_*.go speak
// protocol 1, with one link per connection, to older releases.
package proxy
