//go:build !demo

// Package clusters is what commands use of internal/connect. That takes a tenth of the first build, and `make demo` has no clusters
// to connect, so there the build tag demo leaves it out.
package clusters

import (
	"github.com/isthmus-dns/isthmus/internal/install"
	"github.com/isthmus-dns/isthmus/internal/install/values"
)

// Options are those of connect.
type Options = install.Options

// ForwarderOptions are those of forward-dns.
type ForwarderOptions = install.ForwarderOptions

// ErrContext is an error in the kubeconfig, or in the name of a context.
var ErrContext = install.ErrContext

// These are the functions of internal/connect.
var (
	Call           = install.Call
	Check          = install.Check
	Connect        = install.Connect
	ContextOf      = install.ContextOf
	Disconnect     = install.Disconnect
	Drain          = install.Drain
	DryRun         = install.DryRun
	Forget         = install.Forget
	ForwardDNS     = install.ForwardDNS
	Invite         = install.Invite
	ParseValues    = values.Parse
	ReadInvitation = install.ReadInvitation
	Restrict       = install.Restrict
	Retire         = install.Retire
	Serve          = install.Serve
	Test           = install.Test
	ToGossip       = install.ToGossip
	Through        = install.Through
)
