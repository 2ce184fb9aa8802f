//go:build e2e

package site

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// startKeptSite starts a site with an ACL, and with the options in s. Its gateways report often enough for awaitVerified.
func startKeptSite(t *testing.T, n int, acl *aclFile, s *Site) *Site {
	t.Helper()
	t.Parallel()
	s.toml = acl.toml() + s.toml
	s.report = "1s"
	s.rebalanceAfter = "1h"
	return startSiteWith(t, n, s)
}

// replaceDisk starts a gateway that was killed with an empty data directory.
func replaceDisk(t *testing.T, s *Site, g *Gateway) {
	t.Helper()
	must(t, os.RemoveAll(g.Data))
	must(t, g.Start(t.Context()))
	must(t, s.AwaitInSync(t.Context()))
}

// watcher is a subscriber to all topics, which counts the messages of each.
type watcher struct {
	mu       sync.Mutex
	received map[string]int
}

func (s *Site) watch(t *testing.T, g *Gateway, name string) *watcher {
	t.Helper()
	w := &watcher{received: map[string]int{}}
	c := s.connect(t, g, name)
	t.Cleanup(func() { c.Disconnect(0) })
	awaitToken(t, c.Subscribe("#", 1, func(_ mqtt.Client, m mqtt.Message) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.received[m.Topic()]++
	}))
	return w
}

func (w *watcher) count(p *publisher) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.received[p.topic()]
}

// expectOnly waits for further messages of a publisher that is running, and expects none of the others.
func (w *watcher) expectOnly(t *testing.T, running *publisher, others ...*publisher) {
	t.Helper()
	before := w.count(running)
	await.True(t, func() bool { return w.count(running) > before+10 }, "the subscriber to get messages of %s", running.ClientID)
	for _, p := range others {
		if n := w.count(p); n > 0 {
			t.Errorf("the subscriber got %d messages of %s, want none", n, p.ClientID)
		}
	}
}

// An ACL has two mistyped topics, which are corrected one after the other. The messages survive the loss of a disk, and
// a kill of the gateway that is sending them. (20 s, and up to 45 s for the gateways' next reports)
func TestRejectedMessagesAreSentAfterCorrection(t *testing.T) {
	acl := newACL(t, topicsOf("lamp"), topicsOf("pres"), topicsOf("ovn"))
	s := startKeptSite(t, 3, acl, &Site{toml: Stream(3, 2)})
	lamp, press, oven := s.newPublisher(t, "lamp", 0), s.newPublisher(t, "press", 2000), s.newPublisher(t, "oven", 0)
	a, b, c := s.Gateways[0], s.Gateways[1], s.Gateways[2]

	stopLamp, stopOven := lamp.start(a, interval), oven.start(b, interval)
	press.publish(c, 5000) // enough for a retry of many steps
	oven.awaitAcked(10)
	s.watch(t, a, "panel").expectOnly(t, lamp, press, oven)
	stopLamp()
	lamp.expectUpstream(stream)

	c.Kill()
	oven.awaitAcked(10)
	stopOven()
	awaitWaiting(t, s, waiting{messages: press.acked() + oven.acked()})
	kept := tailAll(t, a, "--stream", metadata.RejectedStream)
	press.expectIn("the queue", kept)
	oven.expectIn("the queue", kept)
	replaceDisk(t, s, c)
	retryAll(t, c) // it sends nothing yet, but creates the table

	sender := tableLeader(t, s, "kept")
	survivors := s.Others(sender)
	panel := s.watch(t, survivors[0], "panel")
	stopLamp, stopOven = lamp.start(survivors[0], interval), oven.start(survivors[1], interval)
	acl.allow(t, s, topicsOf("press"))
	var command sync.WaitGroup
	command.Go(func() { _, _ = survivors[0].Run("drain", "retry") }) // the kill may leave its outcome unknown
	awaitState(t, sender, "the first step of the retry", func(d *api.Document) bool { return waitingIn(d).messages < press.acked() })
	sender.Kill()
	if d, err := survivors[0].Status(t.Context()); err == nil {
		t.Logf("after the kill: %v", d.Rejected)
	}
	command.Wait()
	expectSameTimes(t, press.own(kept), press.expectUpstream(stream))
	oven.awaitAcked(10)
	stopOven()
	must(t, sender.Start(t.Context()))
	must(t, s.AwaitInSync(t.Context()))
	awaitWaiting(t, s, waiting{messages: oven.acked()})
	kept = tailAll(t, sender, "--stream", metadata.RejectedStream)
	oven.expectIn("the queue", kept)
	press.expectNotIn("the queue", kept)
	oven.expectNotIn("Kafka", upstreamRecords(t, s, stream))

	acl.allow(t, s, topicsOf("oven"))
	retryAll(t, sender)
	awaitWaiting(t, s, waiting{})
	expectSameTimes(t, kept, oven.expectUpstream(stream))
	panel.expectOnly(t, lamp, press, oven)
	for _, g := range s.Gateways { // the messages of the press had the retain flag
		s.watch(t, g, "new panel").expectOnly(t, lamp, press, oven)
	}
	stopLamp()
	awaitVerified(t, s)
	for _, p := range []*publisher{lamp, press, oven} {
		p.expectUpstream(stream)
	}
}

// Dead letters survive the disk of the gateway that has set them aside, and a kill of the one that resends them. (20 s)
func TestDeadLettersAreReplicated(t *testing.T) {
	s := startKeptSite(t, 3, newACL(t, "#"), &Site{toml: Stream(3, 2)})
	drainer := func() *Gateway {
		id := metadata.PartitionID{Stream: rejectedStream}
		v := awaitView(t, s, func(v *rig.View) bool { return v.Partitions[id].Drainer != "" })
		return s.byName(v.Partitions[id].Drainer)
	}
	const pictures, pictureBytes = 40, 20_000
	limitMessageBytes(t, s, "10000")
	cam := s.newPublisher(t, camera, 0)
	cam.publish(s.Gateways[0], 1)
	firstID := headerOf(&cam.expectUpstream(rejectedStream)[0], record.HeaderID)
	cam.noise = pictureBytes
	cam.publish(s.Gateways[0], pictures)
	awaitWaiting(t, s, waiting{letters: pictures})

	lost := drainer()
	lost.Kill()
	awaitReplaced(t, s, lost)
	awaitWaiting(t, s, waiting{letters: pictures})
	stored := tailAll(t, s.Others(lost)[0], "--stream", rejectedStream)
	for _, g := range s.Others(lost) {
		letters := tailAll(t, g, "--stream", metadata.DLQStream)
		cam.expectIn("the queue", slices.Concat(stored[:1], letters))
	}
	replaceDisk(t, s, lost)

	limitMessageBytes(t, s, "100000")
	s.Listener.SetRate(5 * pictureBytes)
	sender := drainer()
	retryAll(t, s.Others(sender)[0])
	poll(t, func() bool { return len(upstreamRecords(t, s, rejectedStream)) > 1 }, "the first picture")
	sender.Kill()
	t.Logf("after the kill, Kafka has %d of %d pictures", len(upstreamRecords(t, s, rejectedStream))-1, pictures)
	s.Listener.SetRate(0)
	awaitWaiting(t, s, waiting{})
	must(t, sender.Start(t.Context()))
	must(t, s.AwaitInSync(t.Context()))
	awaitWaiting(t, s, waiting{})
	awaitVerified(t, s)
	arrived := cam.expectUpstream(rejectedStream)
	expectSameTimes(t, stored, arrived)
	for i := range arrived { // all are in the first leader epoch
		if got, want := headerOf(&arrived[i], record.HeaderID), fmt.Sprint(strings.TrimSuffix(firstID, "0"), i); got != want {
			t.Fatalf("record %d has the ID %s, want %s", i, got, want)
		}
	}

	limitMessageBytes(t, s, "10000")
	cam.publish(s.Gateways[0], 3)
	awaitWaiting(t, s, waiting{letters: 3})
	mustRun(t, s.Others(drainer())[0], "drain", "skip", metadata.DLQStream, "--to", "end", "--yes")
	awaitWaiting(t, s, waiting{})
	limitMessageBytes(t, s, "100000")
	for _, g := range s.Gateways {
		cam.expectNotIn("the queue", tailAll(t, g, "--stream", metadata.DLQStream))
		retryAll(t, g)
	}
	awaitVerified(t, s)
	awaitUpstreamCount(t, s, rejectedStream, 1+pictures)
}

// A standalone gateway joins a site. It brings what still waits, but not what a retry has sent. (15 s)
func TestJoiningGatewayBringsKeptRecords(t *testing.T) {
	acl := newACL(t, topicsOf(camera))
	s := startKeptSite(t, 1, acl, &Site{toml: Stream(0, 0)})
	first := s.Gateways[0]
	joiner, err := s.Add(1, "")
	must(t, err)
	asMember, err := os.ReadFile(joiner.ConfigFile())
	must(t, err)
	asMember = regexp.MustCompile(`bootstrap_expect = 1`).ReplaceAll(asMember, []byte("bootstrap_expect = 2"))
	must(t, os.WriteFile(joiner.ConfigFile(), regexp.MustCompile(`(?s)\[site\].*?\n\n`).ReplaceAll(asMember, nil), 0o644))
	must(t, joiner.Start(t.Context()))

	press, oven, cam := s.newPublisher(t, "press", 0), s.newPublisher(t, "oven", 0), s.newPublisher(t, camera, 20_000)
	press.publish(joiner, 100)
	oven.publish(joiner, 100)
	acl.allow(t, s, topicsOf("press"))
	retryAll(t, joiner)
	press.expectUpstream(stream)
	oven.publish(joiner, 50) // the queue now has messages that a retry has left, and newer ones
	limitMessageBytes(t, s, "10000")
	cam.publish(joiner, 1)
	want := waiting{messages: oven.acked(), letters: 1}
	awaitState(t, joiner, "the dead letter", func(d *api.Document) bool { return waitingIn(d) == want && isSettled(d) })
	kept := tailAll(t, joiner, "--stream", metadata.RejectedStream)

	must(t, joiner.Terminate())
	must(t, os.WriteFile(joiner.ConfigFile(), asMember, 0o644))
	must(t, joiner.Start(t.Context()))
	awaitWaiting(t, s, want)
	must(t, joiner.Terminate()) // the site has them now
	oven.expectIn("the queue", tailAll(t, first, "--stream", metadata.RejectedStream))
	cam.expectIn("the queue", tailAll(t, first, "--stream", metadata.DLQStream))
	acl.allow(t, s, topicsOf("oven"))
	limitMessageBytes(t, s, "100000")
	retryAll(t, first)
	awaitWaiting(t, s, waiting{})

	must(t, joiner.Start(t.Context()))
	must(t, s.AwaitInSync(t.Context()))
	awaitWaiting(t, s, waiting{})
	awaitDrained(t, s)
	press.expectUpstream(stream)
	expectSameTimes(t, kept, oven.expectUpstream(stream))
	cam.expectUpstream(rejectedStream)
}

// The standby is promoted without the latest rejected messages, and sends some of those that it has. The previous primary
// then returns with all of them. (20 s)
func TestReturningPrimaryBringsRejectedMessages(t *testing.T) {
	acl := newACL(t)
	p := newPair(t, startKeptSite(t, 2, acl, &Site{toml: Stream(0, 0)}))
	press, oven, lamp := p.newPublisher(t, "press", 0), p.newPublisher(t, "oven", 0), p.newPublisher(t, "lamp", 0)
	press.publish(p.primary, 100)
	oven.publish(p.primary, 100)
	must(t, p.AwaitInSync(t.Context()))
	awaitWaiting(t, p.Site, waiting{messages: 200})
	p.standby.Kill()
	press.publish(p.primary, 50)
	oven.publish(p.primary, 50)
	p.primary.Kill()

	p.promote()
	must(t, p.primary.Start(t.Context()))
	lamp.publish(p.primary, 10)
	awaitWaiting(t, p.Site, waiting{messages: 210})
	acl.allow(t, p.Site, topicsOf("press"))
	retryAll(t, p.primary)
	awaitWaiting(t, p.Site, waiting{messages: 110})

	must(t, p.standby.Start(t.Context()))
	p.awaitRoles()
	oven.awaitIn(p.primary, metadata.RejectedStream)
	awaitState(t, p.standby, "the end of the import", isSettled)
	acl.allow(t, p.Site, "#")
	retryAll(t, p.standby)
	awaitWaiting(t, p.Site, waiting{})
	awaitDrained(t, p.Site)
	for _, each := range []*publisher{press, oven, lamp} {
		each.expectUpstream(stream)
	}
}

// A flood of denied messages fills their share of the disk. Only its sender then gets no PUBACKs, until an operator deletes
// the messages. (15 s)
func TestFloodOfRejectedMessages(t *testing.T) {
	const maxBytes = 64 << 20
	s := startKeptSite(t, 3, newACL(t, topicsOf("lamp")), &Site{
		toml: fmt.Sprintf("[storage]\nmax_bytes = %d\n", maxBytes), internalTOML: longTimeouts + longProbes + "segment_bytes = '2MiB'",
	})
	a, b := s.Gateways[0], s.Gateways[1]
	flood, oven, lamp := s.newPublisher(t, "flood", 2000), s.newPublisher(t, "oven", 0), s.newPublisher(t, "lamp", 0)
	stopLamp := lamp.start(a, interval)
	stopFlood := flood.start(a, 0)
	awaitWithheld := func() {
		t.Helper()
		poll(t, func() bool {
			before := flood.acked()
			lamp.awaitAcked(25)
			return flood.acked() == before
		}, "the end of the flood's PUBACKs")
		awaitState(t, a, "a warning that names the flood", func(d *api.Document) bool {
			return slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool {
				return w.Code == api.RequestsRejected && strings.Contains(w.Detail, "could not keep") && strings.Contains(w.Detail, flood.ClientID)
			})
		})
		for _, g := range s.Gateways {
			if size := directorySize(t, g.Data); size > maxBytes {
				t.Errorf("the data directory of %s has %d bytes, want at most %d", g.Gateway.Name, size, maxBytes)
			}
		}
	}
	await.True(t, func() bool { return flood.acked() > 1000 }, "PUBACKs for the flood")
	awaitWithheld()
	oven.publish(a, 3)
	oven.publish(b, 3)
	for _, p := range []*publisher{flood, oven} {
		if r := p.awaitIn(b, metadata.RejectedStream); !r.OK() {
			t.Errorf("%s in the queue: got %+v, want each acknowledged message once and in order", p.ClientID, r)
		}
	}

	before := flood.acked()
	out, err := b.Run("drain", "skip", metadata.RejectedStream, "--to", "end", "--yes")
	must(t, err)
	var deleted int64
	_, err = fmt.Sscanf(strings.ReplaceAll(out[strings.LastIndex(out, "deleted"):], ",", ""), "deleted %d", &deleted)
	must(t, err)
	await.True(t, func() bool { return flood.acked() > before+deleted/2 }, "PUBACKs for the space that was freed")
	awaitWithheld()
	poll(t, func() bool { // the flood may get a few more PUBACKs meanwhile
		kept := tailAll(t, a, "--stream", metadata.RejectedStream)
		oven.expectNotIn("the queue", kept)
		return flood.compare(kept).Lost+oven.acked() == deleted
	}, "the queue to lack only the %d deleted messages", deleted)
	stopLamp()
	lamp.expectUpstream(stream)
	a.Kill() // or the flood would wait for its last PUBACKs
	stopFlood()
}

// directorySize returns the total size of the files in a directory that is in use.
func directorySize(t *testing.T, dir string) (size int64) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			if info, err := entry.Info(); err == nil { // otherwise it was just deleted
				size += info.Size()
			}
		}
		return nil
	}))
	return size
}

// A picture that is too large for a drained stream is kept whole. A retry stores it once it has a stream that is not drained. (10 s)
func TestLargePictureIsKeptWhole(t *testing.T) {
	const archive = "archive"
	s := startKeptSite(t, 2, newACL(t, "#"), &Site{toml: Stream(0, 0)})
	a, b := s.Gateways[0], s.Gateways[1]
	scanner := s.newPublisher(t, "scanner", 1_200_000)
	scanner.publish(b, 1)
	retryAll(t, a)
	awaitWaiting(t, s, waiting{messages: 1})
	kept := tailAll(t, a, "--stream", metadata.RejectedStream)
	scanner.expectIn("the queue", kept)

	config := filepath.Join(t.TempDir(), "site.toml")
	must(t, os.WriteFile(config, []byte(route(scanner.topic(), archive, "drain = false\n")), 0o644))
	mustRun(t, a, "config", "apply", config, "--yes", "--force")
	for _, g := range s.Gateways {
		awaitSiteConfig(t, g, 1)
	}
	must(t, s.AwaitInSync(t.Context()))
	retryAll(t, b)
	awaitWaiting(t, s, waiting{})
	stored := tailAll(t, b, "--stream", archive)
	scanner.expectIn(archive, stored)
	expectSameTimes(t, kept, stored)
}
