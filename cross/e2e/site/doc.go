// Package site tests whole sites: real gateway processes that replicate to each other
// while gateways and network connections fail. Each gateway has its own network
// namespace. A bridge connects them, and can drop frames between any two.
//
//	┌─ gateway-1 ─┐  ┌─ gateway-2 ─┐  ┌─ gateway-3 ─┐   a namespace each
//	└──────┬──────┘  └──────┬──────┘  └──────┬──────┘
//	───────┴────────────────┴────────┬───────┴──────── bridge: drops frames
//	                        ┌────────┴────────┐
//	                        │ devices, uplink │
//	                        └─────────────────┘
//
// Faults are dropped frames (in one or both directions), an unplugged cable, SIGSTOP and
// SIGKILL. A test also checks that its fault had an effect: frames were dropped, or
// leaders elected.
//
// Some tests use a standalone gateway, whose disk may also be full or read-only.
//
// Most tests end with finishAndCheck. It clears all faults, waits until all replicas are in sync and all
// records are drained, and stops the gateways. It then compares their journals with each other, with the
// upstream, and with the messages that were acknowledged to devices. The result is a [Findings].
//
// After SIGKILL, unsynced writes survive in the kernel's page cache. Power cuts are tested in segstore and
// cross/sim.
//
// The tests need root, nft (Debian package nftables) and zstd. Tests with the build tag "e2e"
// run for every change, and those that also have the tag "verify" before a release.
// CISTERN_SITE_LONG=1 makes them run for hours. CISTERN_SITE_LOGS=1 prints the output of all gateways.
//
// Tests are parallel unless their comment says why not. The benchmarks are described in cross/bench/README.md.
//
// Start reading at core_e2e_test.go, which has the most important tests.
package site
