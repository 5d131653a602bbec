// Package stress runs real tunnels and a relay on a simulated network and clock, under a seeded mix of clients, servers and faults,
// and checks invariants instead of examples. README.md lists them.
package stress
