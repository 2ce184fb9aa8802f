// Package kafkasource reads commands from a Kafka topic. Start with [Source].
//
// The source keeps one long poll open per leader, covering all of that leader's partitions. Records from
// aborted transactions are ignored.
//
// # Where reading starts
//
// Reading starts after the last command that the site has stored. On every connection, the source first
// rereads that command and compares its checksum. If the command differs or is missing, the upstream was
// restored from a backup or the topic was recreated. The source then scans the partition from the start and
// resumes at the first record that the site does not know (see finder). If a quota withholds the command, the
// site's consumer group can vouch for it. Otherwise reading fails until the quota allows it.
//
// # Proving that a command is new
//
// The site's disk may be empty or restored from an old image. The source therefore also commits its position
// to a consumer group after storing the commands, and compares the two positions when it finds a backlog of
// commands:
//
//	local position   group offset    the backlog is
//	known            not beyond it   new
//	known            beyond it       in doubt: the disk was restored. Commands below the offset are skipped
//	known            expired         in doubt: the site was offline for a long time, or the disk was restored
//	none             any             in doubt: the last commit may have failed. Commands below the offset are skipped
//
// The inbox holds back a command that is in doubt, unless it was sent after the process started. The offset
// is recommitted every few minutes so that it does not expire while the site is connected. If the cluster
// does not support consumer groups, the site trusts its local position; see [drain.NoCommandOffset].
package kafkasource
