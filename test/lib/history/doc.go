// Package history checks the consistency of what the nodes of a clusterset have served: that no version or value
// regressed, no removed record reappeared, no two nodes had different contents for one version, and nothing was lost.
//
// It does no I/O. A history holds
//
//   - commits: each version of a cluster's part that a node made current, in order, with the digests of the changed
//     records. They come from the nodes' debug logs ([ReadLog]), so none is missed;
//   - observations: a node's responses over DNS or HTTP;
//   - writes: the changes to an API server or a directory of manifests, which define the truth;
//   - restores: rollbacks of an API server to a backup, which redefine the truth;
//   - disks: the content of an agent's snapshot when the agent started.
//
// # Requirements for writers
//
// A service's value must increase with each write, a record's content must never repeat, and a removed name must
// not be reused. Only then does a recurring content prove a fault.
//
// # Lives
//
// A life is one run of a process. A watcher keeps no table on disk, so each of its lives starts empty, and the rules
// hold within a life. An agent starts from its snapshot, which may be up to 10 s behind what it served before.
// Regressing to the snapshot is allowed (its answers are marked stale until it reaches a watcher), but no further.
package history
