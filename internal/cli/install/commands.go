package install

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// These commands run in Pods, as does `hello`. The binary there may be older or newer than this one,
// so they are a protocol: the commands, flags and JSON fields that the previous release uses must keep working.
var (
	statusCommand = []string{"/isthmus", "status", "-o", "json"}                                 // prints an api.Status
	retireCommand = []string{"/isthmus", "retire", "--force", "-c", "/etc/isthmus/watcher.yaml"} // and CLUSTER, --watcher ADDRESS …
)

// status returns the status of one of the cluster's watchers.
func (c *cluster) status(ctx context.Context) (api.Status, error) {
	pod, err := c.PickWatcher(ctx)
	if err != nil {
		return api.Status{}, fmt.Errorf("its watcher does not respond: %w", err)
	}
	return c.podStatus(ctx, pod)
}

func (c *cluster) podStatus(ctx context.Context, pod string) (s api.Status, err error) {
	out, err := c.ExecIn(ctx, c.ownNamespace(), pod, statusCommand...)
	if err := decodeOutput(out, err, &s); err != nil {
		return s, fmt.Errorf("its watcher does not respond: %w", err)
	}
	return s, nil
}

// decodeOutput decodes the JSON that a command has printed. The command's error counts only if that output is invalid,
// because a command that finds problems exits with 1.
func decodeOutput(out []byte, commandErr error, into any) error {
	if err := json.Unmarshal(out, into); err != nil {
		return cmp.Or(commandErr, err)
	}
	return nil
}
