//go:build linux

// Package process runs the edge, the proxy for routes, as a separate process. Manager is the
// agent's side: it binds the ports, starts the process and sends it what it serves. Main is the
// process.
//
// Invariants:
//   - The edge runs only on nodes that the network selects, and only while a route exists.
//   - The edge has no privileges, no files and no credentials of the cluster. Its memory is limited.
//   - The edge outlives the agent and the supervisor, except at shutdown. The next agent adopts it.
//   - Both the agent and the edge hold the sockets, so no connection is refused when one of them dies.
//   - An edge of another version is stopped only after its successor serves.
//   - What was saved on disk never replaces what a running edge has, which may be newer.
package process
