package gossip

import (
	"errors"
	"fmt"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
)

// Member is a member of the pool that is believed alive.
type Member struct {
	Name    string // "<watcher>.<cluster>"
	Cluster string
	Addr    string // IP:port as advertised
	Self    bool
}

// ErrName is wrapped by errors about member names.
var ErrName = errors.New(`want "<watcher>.<cluster>", two lower-case DNS labels`)

// SplitName splits a member's name, "<watcher>.<cluster>". Both parts are
// lower-case DNS labels, as the names of Pods and clusters are. The error wraps
// ErrName and repeats at most 64 bytes of the name.
func SplitName(name string) (watcher, cluster string, err error) {
	watcher, cluster, _ = strings.Cut(name, ".")
	if discovery.ValidLabel(watcher) != nil || discovery.ValidLabel(cluster) != nil {
		return "", "", fmt.Errorf("member name %.64q: %w", name, ErrName)
	}
	return watcher, cluster, nil
}

// ClusterOf returns the cluster in a member's name. It does not validate the name.
func ClusterOf(name string) string {
	_, cluster, _ := strings.Cut(name, ".")
	return cluster
}
