//go:build e2e

package agent

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/admin/topics"
	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
)

// What a reader may say about a record's time.
const (
	timeIsTrue      = "true"
	timeIsUncertain = "uncertain"
)

// judge describes a time that a reader has shown for a record of c.
func (c *clockGateway) judge(shown time.Time, isUncertain bool) string {
	if isUncertain {
		return timeIsUncertain
	}
	if off := shown.Sub(c.at.Add(-clockError)); off.Abs() > time.Hour {
		return fmt.Sprint("off by ", off)
	}
	return timeIsTrue
}

// readTimes returns what each reader says about the time of the only message, which is retained, and of its dead letter.
func (c *clockGateway) readTimes() map[string]string {
	t, ctx, browser := c.t, await.Context(c.t), c.agent.status.Topics
	client := api.NewClient(c.agent.status.Socket)
	got := map[string]string{}
	for name, q := range map[string]api.TailQuery{
		"tail": {Beginning: true}, "tail -n": {Last: 1}, "dead letters": {Beginning: true, Stream: metadata.DLQStream},
	} {
		q.Filter = "#"
		await.NoError(t, client.Tail(ctx, q, func(r *api.TailRecord) error {
			got[name] = c.judge(r.Time, r.TimeUncertain)
			return nil
		}))
	}
	history, err := browser.History(ctx, topics.HistoryQuery{Topic: "press"})
	await.NoError(t, err)
	for _, m := range history.Messages {
		got["history"] = c.judge(time.UnixMilli(m.Time), m.TimeUncertain)
	}
	devices, err := client.Devices(ctx, api.DeviceQuery{Client: "press", Values: true})
	await.NoError(t, err)
	for _, v := range devices.Devices[0].Latest {
		got["latest"] = c.judge(v.Time, v.TimeUncertain)
	}
	tree, err := browser.Tree(ctx, topics.TreeQuery{})
	await.NoError(t, err)
	for _, node := range tree.Children {
		got["tree"] = c.judge(c.at.Add(-clockError-time.Duration(node.Last.AgeSeconds)*time.Second), node.Last.TimeUncertain)
	}
	got["retained"] = c.judge(c.agent.tailSource().RetainedTime(c.agent.retained.Index.Peek("press")))
	return got
}

func (c *clockGateway) wantTimes(when, want string) {
	c.t.Helper()
	all := map[string]string{}
	for _, reader := range []string{"tail", "tail -n", "dead letters", "history", "latest", "tree", "retained"} {
		all[reader] = want
	}
	if diff := cmp.Diff(all, c.readTimes()); diff != "" {
		c.t.Errorf("%s (-want +got):\n%s", when, diff)
	}
}

// startWithUndatedMessage returns a gateway that has stored the records for readTimes before its clock was set. Kafka is unreachable.
func startWithUndatedMessage(t *testing.T) *clockGateway {
	toml := fmt.Sprintf("[[stream]]\nname = 'mqtt'\npartitions = 1\n[uplink.kafka]\nbrokers = ['127.0.0.1:%d']\n", porttest.Number(t))
	c := newClockGateway(t, newAgent(t, toml).config, 1)
	c.start()
	device := connect(t, c.agent.awaitMQTT(t), "press")
	defer device.Disconnect(0)
	if token := device.Publish("press", 1, true, "1"); !token.WaitTimeout(await.Limit) || token.Error() != nil {
		t.Fatalf("publish: %v", token.Error())
	}
	p := metadata.PartitionID{Stream: "mqtt"}
	stored, err := c.agent.store.Log(p).Read(0, nil, 1)
	await.NoError(t, err)
	await.NoError(t, c.agent.kept.Letters.Add(await.Context(t), drain.DeadLetter{Partition: p, Branch: "b", Reason: "INVALID_RECORD", Time: time.Now(), Batch: stored}))
	await.True(t, func() bool { return c.storedBoots() != "" }, "the boot to be stored")
	return c
}

func TestReadersCorrectTimes(t *testing.T) {
	c := startWithUndatedMessage(t)
	c.wantTimes("before the time is known", timeIsUncertain)

	c.synced.Store(true)
	await.True(t, func() bool { return strings.Contains(c.storedBoots(), fmt.Sprint(c.bootedAt())) }, "the time of the boot to be stored")
	c.stop()
	c.synced.Store(false) // like a gateway that has the time only from Kafka
	c.start()
	c.wantTimes("when the time is known, and the wall clock is still wrong", timeIsTrue)

	reading, err := api.GetClock.Send(await.Context(t), api.NewClient(c.agent.status.Socket))
	await.NoError(t, err)
	history, err := c.agent.status.Topics.History(await.Context(t), topics.HistoryQuery{Topic: "press", Until: reading.Now.Add(time.Hour)})
	await.NoError(t, err)
	backlogAge := time.Duration(c.agent.Status().Streams[0].Backlog.OldestSeconds) * time.Second
	devices, err := api.NewClient(c.agent.status.Socket).Devices(await.Context(t), api.DeviceQuery{})
	await.NoError(t, err)
	got := []any{c.judge(reading.Now, false), c.judge(history.Time, false), c.judge(devices.Time, false), len(history.Messages), backlogAge.Truncate(time.Hour)}
	if diff := cmp.Diff([]any{timeIsTrue, timeIsTrue, timeIsTrue, 1, time.Duration(0)}, got); diff != "" {
		t.Errorf("now for commands, topics and devices, messages until then, and the backlog's age (-want +got):\n%s", diff)
	}
}

// A page that was open all the time does not keep the uncertain times.
func TestTopicTreeLearnsTheTime(t *testing.T) {
	c := startWithUndatedMessage(t)
	c.wantTimes("before the time is known", timeIsUncertain)
	c.synced.Store(true)
	await.True(t, c.agent.clock.IsTrusted, "the clock to be trusted")
	if got := c.readTimes()["tree"]; got == timeIsUncertain {
		t.Errorf("the time in the tree is still %s", got)
	}
}

func TestReadersMarkUnknownTimes(t *testing.T) {
	c := startWithUndatedMessage(t)
	c.stop()
	c.boot = bootName(2)
	c.synced.Store(true)
	c.start()
	c.wantTimes("after a reboot before the time was known", timeIsUncertain)
}
