// Package agent opens, runs and stops one gateway. Its components, which the code calls parts, are in other packages.
// Start reading at Agent.run in run.go.
//
// open.go builds the parts in dependency order, and gives each only finished parts:
//
//	journal ▶ site ▶ streams ▶ access ▶ uplink ▶ bridges ▶ rollout ▶ downlink ▶ servers ▶ health
//
// The few dependencies in the other direction are subscriptions in Agent.connect, or arguments of a part's Run.
//
// The parts start and stop in this order (see package part for the complete shutdown order):
//
//	start   journal ▶ site ▶ tables ▶ drain ▶ reports ▶ status ▶ Kafka and MQTT servers ▶ bridges
//	stop    bridges ▶ servers ▶ last commit ▶ drain ▶ leaderships ▶ tables ▶ replicas ▶ journal ▶ quorum
//
// If a part exits by itself, the agent stops all the others and returns that part's error.
//
// The order ensures that no part calls one that has already stopped. The MQTT server stops accepting messages and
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
package agent
