// Package fullstack simulates a site of whole gateways. Each runs agent.Run on a config file, with the real Raft, memberlist,
// TLS and MQTT server, so it finds bugs between parts that are each correct by themselves. The product has no hooks
// for it: package overlay replaces the kernel, and taps_test.go lists the few statements that are inserted at compile time.
//
// These are stand-ins:
//
//   - The sockets (network_test.go) have no flow control, options or epoll. There is no mDNS and no virtual IP.
//   - The journal is on vfstest.PowerCut. Other files, including Raft's, are real: they are slow and stall, but never fail or lose
//     a write.
//   - The upstream is kfake. There are no bridges. The board has no lines: the power-fail signal is put into its channel of events.
//   - Disks and segments are smaller than a config allows, and the controller waits seconds instead of minutes, except on the
//     reference site of the drills (config_test.go).
//   - Kafka clients and devices with QoS 2 call the write path directly. One device per gateway publishes over MQTT, or five
//     in a run with write budgets.
//   - The operator edits local configs, and never rolls out a site config.
//   - A gateway opens its parts in no time, so no fault interrupts that.
//
// A seed determines the site, its clients and its faults. A run has either a site of one to five gateways or a
// standalone gateway. After the faults, and in half of the runs after a clean shutdown of the whole site, a
// minority of the gateways stays dead. The others must keep acknowledging and draining, without being delayed
// by a stuck stream (liveness_test.go). At the end, all faults are repaired. The upstream must then have
// every acknowledged record exactly once and in order, and all gateways must have the same batches and the
// same table. The only exceptions are in exceptions_test.go, and they apply to individual records. The
// assertions in gossip/base/invariant are enabled.
//
// Unless its disks are small, a run also has machines that behave like the reference workload, and move between gateways.
// Their state must be right at the end: the latest values upstream, retained and on dashboards, who is online, and the
// commands that they were sent. See state_test.go.
//
// Before those faults, most seeds have a drill: a single failure, with limits on the time without a PUBACK, until the drain
// resumes, and until the status is green. They follow from the seed's disks and links (drill_test.go, bounds_test.go). With a range of
// seeds, each drill also runs on a site with default settings, where the limits are tightest. In all runs, a gateway may be fenced,
// or lose a leadership or its place in an ISR, only for a cause (causes_test.go).
//
// Each seed enables about a third of the kinds of fault (swarm testing), and keeps its schedule of faults when the code
// changes. It also chooses how long each disk takes to flush, from no time to 2 s. Disks stall, gateways are paused, and
// clocks are wrong by up to ten years: see hardware_test.go. An operator changes the topic and removes the
// stream: see streams_test.go.
//
// A third of the seeds keep their records on small disks, which causes repacking. Half of the seeds send
// commands from the upstream. Those runs also have subscribers that roam and fail, a
// logger, a local publisher, and clocks that are wrong. Each delivery receipt is compared with what the
// device saw; see commands_test.go.
//
// Half of the seeds give their gateways a write budget, which may be so small that its allowance is spent. Those runs also
// have devices whose records wait to share a commit, retained and not, and faults that take a gateway down during that wait:
// see budget_test.go.
//
// Package overlay lets the seed schedule all goroutines, so a seed replays
// exactly until the code changes. The first seeds of a range run twice to check that. A violation prints the
// command that repeats it, and saves the gateways' logs. Seeds run only on request, because the first build takes minutes.
// Whichever Go runs the test, that build uses Go 1.27, from PATH or as a downloaded toolchain:
//
//	CISTERN_SIM_SEEDS=100 go test -count=1 -v ./cross/sim/fullstack   seeds 1 to 100
//	CISTERN_SIM_SEED=7 go test -count=1 -v ./cross/sim/fullstack      one seed
//
// CISTERN_SIM_BASE sets the first seed of the range. With CISTERN_SIM_FAULT="kill,new disk",
// each seed has those faults if it can. With CISTERN_SIM_DRILL="power cut", each seed runs only that drill of
// drills_test.go. A seed takes about 3 s of CPU time and about 1 GB, so add
// -timeout 0 for more than 200.
//
// The output ends with how often each fault occurred and each excuse applied. Add an excuse only for a run that
// replays, with a test of what it still rejects (oracle_test.go), and delete one that applies in none of 10,000 seeds.
//
// Start with run in site_test.go.
package fullstack
