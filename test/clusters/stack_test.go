package clusters

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// stack is the software of a cluster, in the words of `rig up -stack`.
type stack string

const (
	defaultStack   stack = "nftables"
	enforcingStack stack = "iptables,policies"
	dualStack      stack = "nftables,IPv4+IPv6"
	ipv6FirstStack stack = "nftables,IPv6+IPv4"
	ipv6Stack      stack = "iptables,IPv6"
)

// oldestStack has the oldest Kubernetes that the rig can install, whose kube-proxy has no nftables mode yet.
func oldestStack(t *testing.T) stack {
	t.Helper()
	if reason := skipReason(); reason != "" {
		need.Missing(t, reason)
	}

	version := os.Getenv(oldestEnv)
	if _, err := os.Stat(theRig().kube() + "-" + version); err != nil {
		const reason = oldestEnv + " does not name the result of `make oldest-kube`"
		if os.Getenv(need.StrictEnv) != "" {
			need.Missing(t, reason)
		}
		t.Log("testing the default version of Kubernetes instead of the oldest:", reason)
		return "iptables"
	}
	return stack("iptables," + version)
}

func (s stack) hasIPv4() bool {
	return !strings.Contains(string(s), "IPv6") || strings.Contains(string(s), "IPv4")
}

func (s stack) hasIPv6() bool { return strings.Contains(string(s), "IPv6") }

// clusterDNS returns the cluster IP that the kubelets give to Pods as their name server.
func (s stack) clusterDNS() string {
	if s.hasIPv4() && s != ipv6FirstStack {
		return "10.96.0.10"
	}
	return "fd00:96::10"
}

var sleepHook = regexp.MustCompile(`(?m)^ *lifecycle: \{preStop: \{sleep: .*\n`)

// adapt removes from manifests what the stack's version of Kubernetes refuses.
func (s stack) adapt(manifests string) string {
	if strings.Contains(string(s), "v1.29.") {
		return sleepHook.ReplaceAllString(manifests, "")
	}
	return manifests
}
