// Package agent runs CoreDNS in this process, with the isthmus plugin and the others that an agent
// needs. It starts and stops CoreDNS itself, as the comment of CoreDNS's package core/dnsserver
// describes. It knows nothing of clusters: the Corefile configures the isthmus plugin.
//
// CoreDNS keeps its state in package variables. So a process can have only one server, and [Run]
// refuses a second.
package agent
