// Package sim runs the watchers of many clusters in one process, over an in-memory network with delay, loss,
// reordering and partitions. It measures how long a change takes to reach all tables, and the traffic.
//
// The watchers are the real gossip.Pool and replica.Replica, without TLS. A [Network] replaces gossip/transport. The
// simulator does not depend on the replication protocol: it counts bytes and reads tables. It runs in a synctest
// bubble, so idle time is free. The README lists what it does not model.
package sim
