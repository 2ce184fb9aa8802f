//go:build e2e

package site

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// This file has the steps of the tests for rejected messages and dead letters.

// aclFile is an ACL that all gateways of a test read. Clients may read everything, and publish only where it allows that.
type aclFile struct {
	path    string
	filters []string
}

// newACL returns an ACL that allows the topics of the filters.
func newACL(t *testing.T, filters ...string) *aclFile {
	a := &aclFile{path: filepath.Join(t.TempDir(), "acl"), filters: filters}
	a.save(t)
	return a
}

func (a *aclFile) save(t *testing.T) {
	t.Helper()
	text := "topic read #\n"
	for _, filter := range a.filters {
		text += "topic write " + filter + "\n"
	}
	must(t, os.WriteFile(a.path+".new", []byte(text), 0o600))
	must(t, os.Rename(a.path+".new", a.path))
}

// toml returns the config that applies the ACL, and that routes the topics of the publisher camera to rejectedStream.
func (a *aclFile) toml() string {
	return fmt.Sprintf("[mqtt]\nacl_file = %q\n", a.path) + route(topicsOf(camera), rejectedStream, "")
}

// camera is the publisher whose records limitMessageBytes turns into dead letters.
const camera = "camera"

// route returns the config of a stream with one partition, for the topics of a filter.
func route(filter, stream, options string) string {
	return fmt.Sprintf("[[mqtt.route]]\nfilter = %q\nstream = %[2]q\n[[stream]]\nname = %[2]q\npartitions = 1\n%s", filter, stream, options)
}

// topicsOf returns the filter for the topics of a device; see Site.device.
func topicsOf(name string) string { return "plant/" + name + "/#" }

// allow adds a filter, and waits until the running gateways apply it.
func (a *aclFile) allow(t *testing.T, s *Site, filter string) {
	t.Helper()
	a.filters = append(a.filters, filter)
	a.save(t)
	for _, g := range s.Gateways {
		client := api.NewClient(g.Socket())
		poll(t, func() bool {
			if !g.Running() {
				return true
			}
			info, err := api.GetAuthInfo.Send(t.Context(), client, api.UserQuery{})
			return err == nil && slices.ContainsFunc(info.Rules, func(rule string) bool { return strings.HasSuffix(rule, "write "+filter) })
		}, "%s to allow %s", g.Gateway.Name, filter)
	}
}

// publisher is an MQTT 3.1.1 device with a ledger of its own, since its messages don't arrive together with the others.
type publisher struct {
	*rig.Device
	t     *testing.T
	site  *Site
	noise int // random bytes in each further message; change it only while the device is stopped
}

func (s *Site) newPublisher(t *testing.T, name string, noiseBytes int) *publisher {
	p := &publisher{Device: s.device(name, 0), t: t, site: s, noise: noiseBytes}
	p.Ledger = rig.NewLedger()
	p.Window = 64
	p.KeepAlive = 0
	p.Message = func(number func(string) int64) (string, int64, []byte) {
		seq := number(p.topic())
		return p.topic(), seq, fmt.Appendf(nil, `{"seq":%d,"noise":"%s"}`, seq, binaryNoise(p.noise))
	}
	return p
}

// binaryNoise returns n random bytes that fit in a JSON string. Unlike those of noise, they take the same space with compression.
func binaryNoise(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	for i := range b {
		if b[i] < ' ' || b[i] == '"' || b[i] == '\\' {
			b[i] |= 0x80
		}
	}
	return b
}

func (p *publisher) topic() string { return "plant/" + p.ClientID + "/value" }

// start publishes at a gateway until stop is called, which waits for the messages in flight.
func (p *publisher) start(g *Gateway, interval time.Duration) (stop func()) {
	p.Brokers = []string{g.Address}
	p.Interval = interval
	ctx, cancel := context.WithCancel(p.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := p.Run(ctx); err != nil && p.t.Context().Err() == nil {
			p.t.Error(err)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// awaitAcked waits until n more messages are acknowledged.
func (p *publisher) awaitAcked(n int64) {
	p.t.Helper()
	must(p.t, p.Ledger.AwaitAcked(await.Context(p.t), n))
}

// publish publishes n retained messages at a gateway, and waits for their PUBACKs.
func (p *publisher) publish(g *Gateway, n int) {
	p.t.Helper()
	c := p.site.connect(p.t, g, p.ClientID)
	defer c.Disconnect(0)
	for ; n > 0; n -= p.Window {
		var inFlight []func()
		for range min(n, p.Window) {
			topic, seq, payload := p.Message(p.Ledger.Next)
			p.Ledger.Published(topic, seq, payload)
			token := c.Publish(topic, 1, true, payload)
			inFlight = append(inFlight, func() {
				awaitToken(p.t, token)
				p.Ledger.Acked(topic, seq)
			})
		}
		for _, awaitAck := range inFlight {
			awaitAck()
		}
	}
}

func (p *publisher) acked() int64 { return p.Ledger.Tally().Acked }

// own returns the publisher's records.
func (p *publisher) own(records []fakekafka.Record) []fakekafka.Record {
	return slices.DeleteFunc(slices.Clone(records), func(r fakekafka.Record) bool { return r.Key != p.topic() })
}

// compare compares the publisher's records with its ledger.
func (p *publisher) compare(records []fakekafka.Record) rig.Result {
	p.t.Helper()
	result, err := p.Ledger.Compare(func(visit func(string, []byte)) error {
		for _, r := range p.own(records) {
			visit(r.Key, r.Value)
		}
		return nil
	})
	must(p.t, err)
	result.Faults = nil // there may be thousands
	return result
}

// expectIn expects each acknowledged message among the records, once and in order.
func (p *publisher) expectIn(where string, records []fakekafka.Record) {
	p.t.Helper()
	if r := p.compare(records); !r.OK() {
		p.t.Fatalf("%s in %s: got %+v, want each acknowledged message once and in order", p.ClientID, where, r)
	}
}

// expectNotIn expects none of the publisher's messages among the records.
func (p *publisher) expectNotIn(where string, records []fakekafka.Record) {
	p.t.Helper()
	if n := len(p.own(records)); n > 0 {
		p.t.Fatalf("%s in %s: got %d messages, want none", p.ClientID, where, n)
	}
}

// awaitIn waits until a stream at a gateway has all acknowledged messages, and returns the comparison.
func (p *publisher) awaitIn(g *Gateway, stream string) (r rig.Result) {
	p.t.Helper()
	poll(p.t, func() bool {
		records, err := tryTail(g, "--stream", stream)
		r = p.compare(records)
		return err == nil && r.Lost == 0
	}, "the messages of %s in %s at %s", p.ClientID, stream, g.Gateway.Name)
	return r
}

// expectUpstream waits until a Kafka topic has all acknowledged messages, and returns them. They must be there once and in order.
func (p *publisher) expectUpstream(topic string) []fakekafka.Record {
	p.t.Helper()
	var records []fakekafka.Record
	_ = rig.Poll(await.Context(p.t), func() bool { // expectIn reports what is missing
		records = upstreamRecords(p.t, p.site, topic)
		return p.compare(records).Lost == 0
	})
	p.expectIn("Kafka", records)
	return p.own(records)
}

// upstreamRecords returns the records of a Kafka topic.
func upstreamRecords(t testing.TB, s *Site, topic string) (all []fakekafka.Record) {
	t.Helper()
	must(t, fakekafka.NewReader(s.Upstream.Address()).Each(await.Context(t), topic, func(r fakekafka.Record) { all = append(all, r) }))
	return all
}

// tailAll returns the stored records that `cistern tail` prints with these arguments.
func tailAll(t *testing.T, g *Gateway, args ...string) []fakekafka.Record {
	t.Helper()
	all, err := tryTail(g, args...)
	must(t, err)
	return all
}

func tryTail(g *Gateway, args ...string) (all []fakekafka.Record, err error) {
	out, err := g.Run(append([]string{"tail", "--from", "beginning", "--follow=false", "--json"}, args...)...)
	for line := range strings.Lines(out) {
		var r api.TailRecord
		if err := json.Unmarshal([]byte(line), &r); err != nil {
			return nil, fmt.Errorf("cistern tail: %w: %.200s", err, line)
		}
		one := fakekafka.Record{Topic: r.Stream, Partition: r.Partition, Offset: r.Offset, Key: r.Topic, Value: r.ValueBase64, Timestamp: r.Time}
		if r.Value != nil {
			one.Value = []byte(*r.Value)
		}
		all = append(all, one)
	}
	return all, err
}

// headerOf returns the value of a record's header, or "".
func headerOf(r *fakekafka.Record, key string) string {
	if i := slices.IndexFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == key }); i >= 0 {
		return string(r.Headers[i].Value)
	}
	return ""
}

// waiting counts the records that wait for an operator.
type waiting struct{ messages, letters int64 }

func waitingIn(d *api.Document) (w waiting) {
	if d.Rejected != nil {
		w.messages = d.Rejected.Messages
	}
	if d.DLQ != nil {
		w.letters = d.DLQ.Records
	}
	return w
}

// isSettled reports whether no retry is in progress, and the site has all that the gateway keeps.
func isSettled(d *api.Document) bool {
	return (d.Rejected == nil || (!d.Rejected.Retrying && d.Rejected.Unreplicated == 0)) &&
		(d.DLQ == nil || (len(d.DLQ.Retries) == 0 && d.DLQ.Unreplicated == 0))
}

// awaitWaiting waits until each running gateway is settled with these numbers, and has the warnings for them.
func awaitWaiting(t *testing.T, s *Site, want waiting) {
	t.Helper()
	for _, g := range s.Gateways {
		var last api.Document
		if g.AwaitStatus(await.Context(t), func(d *api.Document) bool {
			last = *d
			warns := (want.messages == 0 || hasWarning(d, api.RequestsRejected)) && hasWarning(d, api.DeadLettersQueued) == (want.letters > 0)
			return waitingIn(d) == want && isSettled(d) && warns
		}) != nil {
			t.Fatalf("%s: want %+v waiting; rejected: %v; dead letters: %v; health: %+v", g.Gateway.Name, want, last.Rejected, last.DLQ, last.Health)
		}
	}
}

func hasWarning(d *api.Document, code api.Code) bool {
	return slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == code })
}

// retryAll runs `cistern drain retry`.
func retryAll(t *testing.T, g *Gateway) {
	t.Helper()
	out, err := g.Run("drain", "retry")
	must(t, err)
	t.Logf("cistern drain retry at %s: %s", g.Gateway.Name, out)
}

// expectSameTimes expects that the records of a publisher have kept their timestamps.
func expectSameTimes(t *testing.T, before, after []fakekafka.Record) {
	t.Helper()
	if len(before) != len(after) {
		t.Fatalf("got %d records, want %d", len(after), len(before))
	}
	for i := range before {
		if got, want := after[i].Timestamp, before[i].Timestamp; !got.Equal(want) {
			t.Fatalf("record %d of %s has the time %s, want %s", i, before[i].Key, got, want)
		}
	}
}
