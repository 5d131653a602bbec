//go:build demo

package kubecmd

import (
	"context"
	"io"
)

// BugReportOptions are those of bug-report.
type BugReportOptions struct {
	Kubeconfig, Context, File, Version string

	Out io.Writer
}

func BugReport(context.Context, BugReportOptions) error { return ErrContext }
