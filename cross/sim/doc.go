// Package sim is a simulator that tests the replication protocol with random faults.
//
// It runs the production code (replica.Partition, controller.Apply and Decide,
// forward.Queue) with a simulated clock, network, quorum and flash, in one goroutine. All
// random numbers come from one seed, so the same seed gives the same run. A simulated minute
// takes about ten milliseconds.
//
// A run has one to five gateways and one partition. Devices publish while gateways crash,
// are paused, or get empty cards; messages are lost, duplicated, delayed and reordered; and
// power cuts remove data that was not synced.
//
//	devices ─ forward.Queue ─┐
//	                         ├─ gateway ─ card: log, parked log
//	      replica.Partition ─┘     │
//	                            network
//	                               │
//	                            quorum: controller.Apply, Decide
//
// The kinds of faults and their frequency differ between seeds. After the faults the site
// may be shut down, and a minority stays dead: the others must acknowledge new batches within
// a time limit (availability_test.go). At the end of a run all
// faults are repaired. Then all replicas must be in sync, and all batches confirmed, within a
// time limit.
//
// During the run a checker compares all gateways with the invariants; see the type checker.
// TestMutants tests the simulator: it switches off one rule of the protocol after the other,
// and the checker must find a violation each time.
//
//	go test ./cross/sim                                       200 seeds, and testdata/seeds
//	CISTERN_SIM_SEEDS=10000 go test ./cross/sim               10,000 seeds
//	make sim                                                  20,000 new seeds
//	CISTERN_SIM_SEED=7 go test -run TestSeed -v ./cross/sim   one seed, with every step
//
// Raft and the format on flash are not simulated; gossip/quorum and segstore test them. Package seams
// simulates the protocol with its neighbours: the drain and a centre, Kafka clients, and a table.
//
// Begin with Run in run_test.go.
package sim
