// Package roster remembers the MQTT clients of a site after they have disconnected, and decides which of them
// are missing. It also notices when the whole site has stopped receiving messages. [Roster] is the main type.
//
// # Which clients are missing
//
// Most disconnects are harmless, so a client is missing only if it was expected to be connected:
//
//   - It had a will or was active for a few seconds, and its connection ended without a DISCONNECT. Applications
//     that only subscribe under a generated client ID, such as a browser tab, do not count, and neither do
//     brief publishers under one.
//   - Or it connects on a regular schedule, and has missed its turn twice.
//
// It stops being missing when it connects to any gateway, when a new client ID takes over its address and its
// topic, when an operator dismisses or forgets it, and after a week.
//
// # Sites
//
// Each gateway has a roster of the whole site, and merges a [Snapshot] of each other gateway's roster into it
// every few seconds. The gateway that has a client's connection has the last word, so any disagreement ends
// with the next exchange. When a gateway dies, the others therefore know which devices it had, and a gateway
// that restarts gets the roster back from them.
//
// # Restarts
//
// In a replicated table, every connect and disconnect would cost a write on each gateway's flash. Instead each
// gateway saves its roster to a [File] now and then, for when a standalone gateway or a whole site restarts.
//
// All times are read from the monotonic clock, so neither a clock step nor skew between gateways affects them.
// The wall clock only tells how long the site was down, which changes the times that are shown, but not who is missing.
//
// # Memory
//
// Connected clients are limited by the MQTT server. Offline clients are in two pools, so that a client that
// churns through IDs competes only with other newcomers: see limit.go.
package roster
