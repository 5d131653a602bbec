// Package proxy carries TCP connections and UDP datagrams between clusters: it admits them, fails over, and copies their bytes.
//
// A Router says which clusters may take a client's connection, and a Gate which server a remote cluster's connection goes to.
// So the package knows neither DNS nor Kubernetes, and no policy. Packages link and linkv1 speak to the remote tunnel.
//
//	client ─▶ Forward ─▶ Open ─▶ Router ─▶ stream ═══ shared link, TLS 1.3 ═══▶ Gate ─▶ server
//
// Open returns a stream to a service, and needs no socket. Forward copies between that stream and a client's socket, and
// ForwardUDP does so for each flow: the datagrams of one client port.
package proxy
