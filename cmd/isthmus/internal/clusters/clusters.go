//go:build !demo

// Package clusters is what commands use of internal/connect. That takes a tenth of the first build, and `make demo` has no clusters
// to connect, so there the build tag demo leaves it out.
package clusters

import "github.com/isthmus-dns/isthmus/cmd/isthmus/internal/connect"

// Options are those of connect.
type Options = connect.Options

// ForwarderOptions are those of forward-dns.
type ForwarderOptions = connect.ForwarderOptions

// ErrContext is an error in the kubeconfig, or in the name of a context.
var ErrContext = connect.ErrContext

// These are the functions of internal/connect.
var (
	Call           = connect.Call
	Check          = connect.Check
	Connect        = connect.Connect
	ContextOf      = connect.ContextOf
	Disconnect     = connect.Disconnect
	Drain          = connect.Drain
	DryRun         = connect.DryRun
	Forget         = connect.Forget
	ForwardDNS     = connect.ForwardDNS
	Invite         = connect.Invite
	ParseValues    = connect.ParseValues
	ReadInvitation = connect.ReadInvitation
	Restrict       = connect.Restrict
	Retire         = connect.Retire
	Serve          = connect.Serve
	Test           = connect.Test
	ToGossip       = connect.ToGossip
	Through        = connect.Through
)
