// Package fullstack simulates a site with the real parts of the core together. Its faults lie between parts that are each right
// beside a model of their neighbours.
//
//	devices ─▶ ingest ─┐                                      ┌─▶ drain ─▶ kafkasink ─▶ kfake
//	table ───▶ ingest ─┼─▶ forward ─▶ replica ─▶ segstore ────┤     ▲
//	Kafka clients ─────┘                 ▲                    │  agent/uplink
//	                                     └── controller ◀─────┴─────┘
//
// Only clock (testing/synctest), network, flash, raft and failure detector are simulated. A seed gives the site, its
// clients and its faults. Sites have one to five gateways, or one is standalone. After the faults, and in half of the runs a clean shutdown of the
// whole site, a minority stays dead: the others must acknowledge and drain, undelayed by a stream that is stuck (liveness_test.go).
// At the end all faults are repaired. Then the centre must have each confirmed record once and in order, and all gateways
// must have the same batches and the same table. exceptions_test.go has the only exceptions, for single records. The assertions
// of gossip/base/invariant are on.
//
// A third of the seeds keep their records on small disks, which repack them. Half of the seeds have commands from the upstream.
// These runs have the MQTT server too, with devices that move and fail, a logger, a local publisher, and clocks that are days wrong.
// Each receipt is compared with what the device saw: see commands_test.go.
//
// Unlike in package sim, the parts run in their own goroutines. So a seed may need some attempts to repeat a violation, and
// each violation saves the gateways' logs to a file.
//
//	go test ./cross/sim/fullstack                                              a fixed set of seeds
//	CISTERN_SIM_BASE=fresh CISTERN_SIM_SEEDS=3000 go test ./cross/sim/fullstack   3,000 new ones
//	CISTERN_SIM_SEED=7 go test -count=10 ./cross/sim/fullstack                 one seed
//	CISTERN_SIM_FAULT="kill,new card" go test ./cross/sim/fullstack            each seed has these faults, if it can
//
// Flash takes no time here: virtual time stands still while a goroutine waits for a mutex, and the journal holds one during a
// flush. Package sim has slow cards.
//
// Begin with run in site_test.go.
package fullstack
