//go:build !demo

package kubecmd

import "github.com/isthmus-dns/isthmus/internal/cli/bugreport"

// BugReportOptions are those of bug-report.
type BugReportOptions = bugreport.Options

// BugReport writes its archive.
var BugReport = bugreport.Write
