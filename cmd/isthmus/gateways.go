package main

import (
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

func newGateways() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "gateways",
		Short:   "List the gateways of remote clusters and their health",
		Example: `  isthmus gateways --context west`,
		Args:    noArgs,
	}
	return printQuery(cmd, (*api.Client).Gateways, gatewayTable)
}

func gatewayTable(w io.Writer, checks []api.Check) {
	printRow(w, "CLUSTER", "ADDRESS", "HOST", "CHECK", "STATUS", "FOR", "RTT", "ERROR")
	for _, c := range checks {
		since := ""
		if c.Since != nil {
			since = time.Since(*c.Since).Truncate(time.Second).String()
		}
		rtt := locality.RoundTrip(time.Duration(c.RTTSeconds * float64(time.Second)))
		address := c.Address.String()
		if c.Via != "" {
			address = formatPath(c.Cluster, c.Via)
		}
		printRow(w, c.Cluster, address, c.Host, c.Check, c.Status, since, rtt, c.Error)
	}
}

// formatPath describes how a cluster is reached through relays. A private cluster connects to its own relays directly.
func formatPath(cluster string, relays ...string) string {
	if slices.Equal(relays, []string{cluster}) {
		return "direct"
	}
	return "via " + strings.Join(relays, ",")
}
