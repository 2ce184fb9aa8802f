// Package soak tests that a site stays healthy for a long time.
//
//	make soak                        an hour
//	make soak DURATION=24h SEED=7    as long as you like, with the same failures as an earlier run
//
// Three gateways drain the reference workload to Apache Kafka over a simulated LTE link, into a topic that other
// sites write to as well. The devices have persistent sessions and client certificates, the uplink uses TLS, and
// commands travel from Kafka to the devices. The configuration is the default, except for a short retention: otherwise
// the disks would rightly fill for a week.
//
// A burst of commands first fills the site's command history, so that its size limit applies from the start.
//
// The test then runs in rounds. Each has one random failure, waits until the site has recovered, and then measures each
// gateway. The first gateway is never restarted, because a restart would hide a leak. The test fails unless
//
//   - memory, goroutines, file descriptors and disk use stay flat;
//   - each acknowledged message is in Kafka exactly once and in order, and has reached a subscriber on site;
//   - each command has reached its device in order, and has a receipt that says so;
//   - no gateway exits by itself, and none has a warning at the end.
//
// It needs Java and Maven, but not root.
package soak
