package main

import (
	"fmt"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestMembersOfALargeService: each Pod of a StatefulSet has its name and address in its own cluster,
// however many there are and however long their names.
func TestMembersOfALargeService(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	const pods, host = 400, "production-cassandra-datacenter1-europe-rack-a-sts"
	manifest := `apiVersion: v1
kind: Service
metadata: {name: cassandra, namespace: data, annotations: {isthmus.dev/export: "true", isthmus.dev/gateway: "192.0.2.1"}}
spec: {clusterIP: None, ports: [{name: cql, port: 9042}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: cassandra-1, namespace: data, labels: {kubernetes.io/service-name: cassandra}}
addressType: IPv4
ports: [{name: cql, port: 9042}]
endpoints:
`
	for i := range pods {
		manifest += fmt.Sprintf("  - {addresses: [10.1.%d.%d], hostname: %s-%d, zone: europe-west4-a, conditions: {ready: true}}\n", i/250, i%250+1, host, i)
	}
	for name, tls := range map[string]string{"TLS": "tls pki/west-agent.crt pki/west-agent.key pki/ca.crt", "plain text": "insecure\n    clusterset prod"} {
		t.Run(name, func(t *testing.T) {
			s, port := newSite(t), freeport.Port(t)
			s.write(t, "west/cassandra.yaml", manifest)
			s.write(t, "Corefile", fmt.Sprintf("global:%s {\n  bind 127.0.0.1\n  isthmus {\n    watcher 127.0.0.1:%s\n    %s\n  }\n}\n", port, s.gossip, tls))
			if name == "plain text" {
				lines := strings.Split(s.config(), "\n")
				for i, line := range lines {
					if strings.HasPrefix(line, "tls:") {
						lines[i] = "insecure: true"
					}
				}
				s.write(t, "watcher.yaml", strings.Join(lines, "\n"))
			}
			p := s.start(t, "run", "-c", "watcher.yaml", "--conf", "Corefile", "--quiet")
			answer := func(i int) string {
				client := mdns.Client{Net: "tcp", Timeout: wait.Timeout}
				question := new(mdns.Msg).SetQuestion(fmt.Sprintf("%s-%d.west.cassandra.data.global.", host, i), mdns.TypeA)
				reply, _, err := client.Exchange(question, "127.0.0.1:"+port)
				if err != nil || len(reply.Answer) != 1 {
					return fmt.Sprint(err, reply)
				}
				return reply.Answer[0].(*mdns.A).A.String()
			}
			wait.For(t, func(try wait.Try) { require.Equal(try, "10.1.0.1", answer(0)) })
			for i := range pods {
				require.Equal(t, fmt.Sprintf("10.1.%d.%d", i/250, i%250+1), answer(i))
			}
			p.stop(t)
		})
	}
}
