package apachekafka

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
)

// LongSessions sets long session timeouts, so that a paused or slow broker stays in its cluster. Do not use
// it for a broker that will be killed, which could not restart until its old session expired.
var LongSessions = map[string]string{"broker.session.timeout.ms": "3600000", "zookeeper.session.timeout.ms": "3600000"}

// render returns the contents of server.properties.
func (b *Broker) render() []byte {
	replicas := len(b.quorum.controllers)
	inSync := max(1, replicas-1)
	all := map[string]string{
		"advertised.listeners": "PLAINTEXT://" + b.listen,
		"log.dirs":             b.Data(),

		"default.replication.factor":               fmt.Sprint(replicas),
		"min.insync.replicas":                      fmt.Sprint(inSync),
		"offsets.topic.replication.factor":         fmt.Sprint(replicas),
		"transaction.state.log.replication.factor": fmt.Sprint(replicas),
		"transaction.state.log.min.isr":            fmt.Sprint(inSync),

		"auto.create.topics.enable": "false",

		// Small values save CPU time and memory.
		"num.network.threads":                  "2",
		"num.io.threads":                       "2",
		"offsets.topic.num.partitions":         "2",
		"transaction.state.log.num.partitions": "2",
		"log.cleaner.dedupe.buffer.size":       "4194304",
		"group.initial.rebalance.delay.ms":     "0",
	}
	maps.Copy(all, b.quorum.properties(b))
	maps.Copy(all, b.properties)
	var out bytes.Buffer
	for _, key := range slices.Sorted(maps.Keys(all)) {
		fmt.Fprintf(&out, "%s=%s\n", key, all[key])
	}
	return out.Bytes()
}
