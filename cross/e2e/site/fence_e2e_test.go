//go:build e2e

package site

import (
	"crypto/rand"
	"encoding/base64"
	"slices"
	"strconv"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// A gateway dies while a message that it has forwarded is stuck in the network, and the device sends a newer one
// elsewhere. The dead gateway's kernel still retransmits. If the leader stored that message, it would replace the newer
// one as the retained value, and follow it in Kafka. (5 s)
func TestLateBatchOfFencedGatewayIsRejected(t *testing.T) {
	t.Parallel()
	// Without probes and rebalancing, the leaders stay where they are even on a busy host. A killed process is still fenced at once.
	s := startSiteWith(t, 3, &Site{toml: Stream(3, 2), rebalanceAfter: "1h", internalTOML: "probe_interval = '1m'\nprobe_timeout = '1m'"})
	for _, g := range s.Gateways {
		inHost(t, g.Host, "echo 4096 2000000 4000000 >/proc/sys/net/ipv4/tcp_wmem") // so that the kernel takes all of the late message
	}
	topic := readingTopic(0)
	publish := func(g *Gateway) {
		c := s.connect(t, g, "sensor")
		defer c.Disconnect(0)
		s.publishReading(t, c, topic)
	}
	publish(s.Gateways[0])
	leader := onlyLeaderWithRecords(t, s)
	victim := s.Others(leader)[0]
	publish(victim) // opens its connection to the leader

	// Only the late message is this large, so the gateways don't notice the fault. And the leader allows so much time for
	// its transfer that it can't reject it for the delay alone.
	const lateBytes = 700 << 10
	noise := make([]byte, lateBytes)
	rand.Read(noise)
	must(t, s.Net.CutLargeFrames(victim.Host, leader.Host))
	s.connect(t, victim, "sensor").Publish(topic, 1, true, base64.StdEncoding.EncodeToString(noise))
	isStuck := func() bool { return victim.longestSendQueue(t, leader.Host) >= lateBytes }
	poll(t, isStuck, "the message to be sent to the leader")
	victim.Kill()
	awaitState(t, leader, "the dead gateway in no ISR", func(d *api.Document) bool {
		return !slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return slices.Contains(p.ISR, victim.Gateway.Name) })
	})
	publish(leader)
	awaitDrained(t, s)

	must(t, s.Net.EndCuts())
	poll(t, func() bool { return !isStuck() }, "the kernel to deliver or discard the message")
	must(t, victim.Start(t.Context()))
	must(t, s.AwaitInSync(await.Context(t)))
	awaitIdle(t, s)
	arrived := readUpstream(t, s)
	if got, want := string(arrived[len(arrived)-1].Payload), reading(3); got != want {
		t.Fatalf("the last of %d records in Kafka is %.40q, want the device's last message %q", len(arrived), got, want)
	}
	s.expectRetained(t, leader, topic, map[string]string{topic: reading(3)})
	expectNoProblems(t, examineUpstream(t, s))
}

// onlyLeaderWithRecords returns the leader of the one partition that has records.
func onlyLeaderWithRecords(t *testing.T, s *Site) *Gateway {
	t.Helper()
	i := -1
	awaitView(t, s, func(v *rig.View) bool {
		for id, p := range v.Partitions {
			if id.Stream == stream && p.EndOffset > 0 {
				i = slices.IndexFunc(s.Gateways, func(g *Gateway) bool { return g.Gateway.Name == p.Leader })
			}
		}
		return i >= 0
	})
	return s.Gateways[i]
}

// longestSendQueue returns the most bytes that another host has yet to acknowledge on one of h's TCP connections,
// including those whose process has exited.
func (h *Host) longestSendQueue(t *testing.T, to *Host) (longest int) {
	t.Helper()
	sockets, err := output("", "ip", "netns", "exec", h.name, "ss", "--no-header", "--tcp", "--numeric", "dst", to.IP)
	must(t, err)
	for line := range strings.Lines(sockets) {
		queued, err := strconv.Atoi(strings.Fields(line)[2]) // after the state and the receive queue
		must(t, err)
		longest = max(longest, queued)
	}
	return longest
}
