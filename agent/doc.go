// Package agent runs one gateway in one process. It opens the components that the config enables, wires them
// together, serves devices and operators, and shuts them down in order. The code calls these components
// parts. Start reading at run.go; the wiring is in open.go.
//
// Four parts are separate packages: site (membership and ownership of the logs), uplink (the upstream
// connection and the dead-letter queue), health (status and warnings) and rollout (site config changes).
// They depend only on the functions and small interfaces passed to them. None of them imports this
// package or any of the other three.
//
// The parts start and stop in this order (see package part for the complete shutdown order):
//
//	start   journal ▶ site ▶ tables ▶ drain ▶ reports ▶ status ▶ Kafka and MQTT servers ▶ bridges
//	stop    bridges ▶ servers ▶ last commit ▶ drain ▶ leaderships ▶ tables ▶ replicas ▶ journal ▶ quorum
//
// This ensures that no part calls one that has already stopped. The MQTT server stops accepting messages and
// waits for the journal to commit those in flight. The drain waits for outstanding responses from the
// upstream and saves its cursors in the journal.
//
// # Power failure and button
//
// The agent also stops when the board reports a power failure or its button is held down (stop.go). It
// commits and acknowledges the records it has received, hands over the partitions it leads, and closes the
// journal. After a power failure, each part has only a fraction of a second to do so.
//
// The process then stays alive, with all files closed, until power returns or the button is held again
// (board.go). At that point it re-executes its binary, because a part that hung may still be running. In the
// meantime, the packaged service can power off the host.
//
// Failures of the board itself only raise warnings.
//
// # Goroutines
//
// The supervisor runs each part in its own goroutine until the part's context is canceled. If a part exits
// before that, the agent stops all the others and returns that part's error.
package agent
