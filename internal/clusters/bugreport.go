//go:build !demo

package clusters

import "github.com/isthmus-dns/isthmus/internal/bugreport"

// BugReportOptions are those of bug-report.
type BugReportOptions = bugreport.Options

// BugReport writes its archive.
var BugReport = bugreport.Write
