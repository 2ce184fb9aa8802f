// Package kafkasource reads commands from a topic of a Kafka cluster. Begin with [Source].
//
// One long poll for each leader waits for the commands of all its partitions. Its responses replace the probes of the drain, so an
// idle downlink adds almost no bytes. Records of aborted transactions are no commands.
//
// # Where reading begins
//
// Behind the last command that the site has. Each connection first reads that command again, and compares its checksum. If it
// differs or is missing, the upstream went back to a backup, or the topic is a new one. Then the source reads the partition from its
// start, and goes on at the first record that the site does not know: see finder.
//
// # Proof that a command is new
//
// The site's disk may be empty, or an old image. So the source also commits its position to a consumer group, after the commands
// are stored, and compares the two when it finds commands waiting:
//
//	own position   offset of the group    the waiting commands are
//	known          not beyond it          new
//	known          beyond it              unproven: the disk was restored. Those below the offset are passed over
//	known          expired                unproven: the site was off for long, or the disk was restored
//	none           any                    unproven, since the last commit may have failed. Those below the offset are passed over
//
// The inbox holds an unproven command back, unless it is younger than the process. The offset is committed again every few minutes,
// so that it doesn't expire while the site is connected. At a cluster without consumer groups, a site trusts its own position: see
// drain.NoCommandOffset.
package kafkasource
