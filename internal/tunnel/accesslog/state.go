package accesslog

// State says whether an accepted connection is open, or how it has ended. The zero value is for one that no server has accepted.
type State uint32

// The states. One end sees what the other end's tunnel does as a reset by the client or the server.
const (
	Open         State = iota + 1
	Closed             // by the client and the server, after all bytes had arrived
	ClientReset        // by the client
	ServerReset        // by the server
	Reset              // by either: protocol 1 does not tell
	LinkLost           // with the link between the tunnels
	Unresponsive       // its server or cluster stopped answering, and the client had an alternative
	Idle               // for too long
	Evicted            // to make room for others
	Rerouted           // by a drain, by closeAfter, or because a flow's server has moved
	Revoked            // its client is no longer allowed
	Shutdown           // of the tunnel
)

var stateNames = [...]string{
	Open: "open", Closed: "closed", ClientReset: "clientReset", ServerReset: "serverReset", Reset: "reset", LinkLost: "linkLost",
	Unresponsive: "unresponsive", Idle: "idle", Evicted: "evicted", Rerouted: "rerouted", Revoked: "revoked", Shutdown: "shutdown",
}

func (s State) String() string { return stateNames[s] }
