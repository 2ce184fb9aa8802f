package source

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/eclipse/paho.mqtt.golang/packets"
	"github.com/google/go-cmp/cmp"

	"cistern/bridge/auth/acl"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/pahoconn"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/netutil/progress/slowlink"
	"cistern/gossip/base/await"
	"cistern/segstore/ingest"
)

func TestAckAfterCommitInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		s, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		p.publish(1, 5)
		synctest.Wait()
		a.expectStored(t, numbers(1, 5))
		p.expectAcks()
		if st := s.Status(); st.InWindow != 5 || st.Received != 5 || st.Committed != 0 {
			t.Errorf("status before the commit: got %+v, want 5 received, 0 committed", st)
		}
		a.commit(nil) // completes 5 first
		p.expectAcks(ids(1, 5)...)
		st := s.Status()
		type summary struct {
			InWindow       int
			Committed      int64
			SessionPresent bool
			LastError      string
		}
		got := summary{st.InWindow, st.Committed, st.SessionPresent, st.LastError}
		want := summary{InWindow: 0, Committed: 5, SessionPresent: true, LastError: ""}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("status after the commit (-want +got):\n%s", diff)
		}
		if st.ConnectedSince.IsZero() {
			t.Error("st.ConnectedSince is not set")
		}
		if len(st.Subscriptions) != 1 || !st.Subscriptions[0].Granted || st.Subscriptions[0].QoS != 1 {
			t.Errorf("subscriptions: got %+v, want one with QoS 1", st.Subscriptions)
		}
	})
}

// The messages of a resumed session arrive before SUBACK.
func TestResumedSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		_, b, _ := start(t, testConfig, a)
		p := b.accept(true)
		p.publish(1, 3)
		expect[*packets.SubscribePacket](p) // without SUBACK
		synctest.Wait()
		a.commit(nil)
		p.expectAcks(ids(1, 3)...)
	})
}

func TestWindowLimitsMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		s, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		sent := make(chan error, 1)
		go func() { sent <- p.publish(1, 100) }()
		for received := 0; received < 100; received += 10 {
			synctest.Wait()
			if got := len(a.stored()); got != received+10 {
				t.Fatalf("got %d appended messages, want %d", got, received+10)
			}
			if got := s.Status().InWindow; got != 10 {
				t.Fatalf("got %d messages in the window, want 10", got)
			}
			time.Sleep(5 * time.Second) // less than timing.windowFull
			a.commit(nil)
		}
		if err := <-sent; err != nil {
			t.Fatal(err)
		}
		p.expectAcks(ids(1, 100)...)
	})
}

func TestWindowLimitsBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		_, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		go p.publish(1, 9, payload(large(800_000)))
		synctest.Wait()
		if got := len(a.stored()); got != MaxWindowBytes/800_000 {
			t.Errorf("got %d appended messages of 800 kB, want %d", got, MaxWindowBytes/800_000)
		}
		a.commit(nil)
		synctest.Wait()
		a.commit(nil)
		p.expectAcks(ids(1, 9)...)
	})
}

func TestFullWindowClosesConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		s, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		go p.publish(1, 11)
		began := time.Now()
		p.awaitClose()
		if took := time.Since(began); took < 9*time.Second || took > 12*time.Second {
			t.Errorf("the connection closed after %s, want about 10 s", took)
		}
		expectError(t, s, "window")
		a.set(func(a *fakeAppender) { a.manual = false })
		a.commit(nil) // these messages can't be acknowledged on the next connection
		p = b.serve(true)
		p.expectAcks()
		p.publish(1, 11)
		p.expectAcks(ids(1, 11)...)
		a.expectStored(t, append(numbers(1, 10), numbers(1, 11)...))
	})
}

func TestMissingPingrespClosesConnection(t *testing.T) {
	for _, c := range []struct {
		name string
		sent int // uncommitted messages; the window holds 10
	}{{"idle", 0}, {"with the window full", 10}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, b, _ := start(t, testConfig, &fakeAppender{manual: true})
				p := b.serve(true)
				p.publish(1, c.sent)
				p.noPings.Store(true)
				began := time.Now()
				p.awaitClose()
				if took := time.Since(began); took < defaultTiming.keepAlive || took > 2*defaultTiming.keepAlive {
					t.Errorf("the connection closed after %s, want one to two keep alive intervals", took)
				}
				expectError(t, s, client.ErrPingTimeout.Error())
			})
		})
	}
}

// While the window is full, the source cannot read PINGRESP. This does not close the connection.
func TestFullWindowDelaysPingresp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		_, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		time.Sleep(defaultTiming.keepAlive - 2*time.Second)
		go p.publish(1, 12)
		time.Sleep(9 * time.Second) // the source sends PINGREQ in the meantime
		a.commit(nil)
		synctest.Wait()
		a.commit(nil)
		time.Sleep(time.Minute)
		p.expectAcks(ids(1, 12)...)
	})
}

func TestConnectionLostWhileWindowIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		s, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		go p.publish(1, 20)
		synctest.Wait()
		p.conn.Close()
		began := time.Now()
		a.commit(nil) // the first acknowledgment fails
		b.serve(true)
		synctest.Wait()
		if st := s.Status(); !strings.Contains(st.LastError, "write: ") {
			t.Errorf("status: got %+v, want a write error", st)
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("the source reconnected after %s, want at most 1 s", took)
		}
	})
}

func TestRejectedAppendIsRetried(t *testing.T) {
	for _, rejected := range []error{ingest.ErrFull, ingest.ErrUnavailable} {
		t.Run(rejected.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := &fakeAppender{appendErr: fmt.Errorf("append to mqtt/0: %w", rejected)}
				s, b, _ := start(t, testConfig, a)
				p := b.serve(true)
				p.publish(1, 8) // fewer than the window holds, so the connection stays open
				time.Sleep(3 * time.Hour)
				p.expectAcks()
				st := s.Status()
				if st.ConnectedSince.IsZero() || time.Since(st.ConnectedSince) < 2*time.Hour || !strings.Contains(st.Waiting, rejected.Error()) {
					t.Errorf("status while rejected: got %+v, want a connection and the reason", st)
				}
				if a.calls < 3600 || a.calls > 20_000 {
					t.Errorf("got %d attempts in three hours, want 3600 to 20000", a.calls)
				}
				a.set(func(a *fakeAppender) { a.appendErr = nil })
				time.Sleep(3 * time.Second)
				p.expectAcks(ids(1, 8)...)
				a.expectStored(t, numbers(1, 8))
				if st := s.Status(); st.Waiting != "" || st.Committed != 8 {
					t.Errorf("status afterward: got %+v, want 8 committed", st)
				}
			})
		})
	}
}

func TestFailedCommitClosesConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		s, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		p.publish(1, 3)
		synctest.Wait()
		a.commit(errors.New("disk: input/output error"))
		p.expectAcks()
		p.awaitClose()
		expectError(t, s, "input/output error")
		a.set(func(a *fakeAppender) { a.manual = false })
		p = b.serve(true)
		p.publish(1, 3)
		p.expectAcks(ids(1, 3)...)
	})
}

func TestRejectedMessagesAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{}
		config := testConfig
		config.Topics = rules(1, "#")
		s, b, _ := start(t, config, a)
		p := b.serve(true)
		p.publish(1, 1)
		p.publish(2, 2, on("bad/topic"))
		p.publish(3, 3, payload(large(950_000)))                   // too large for a batch
		p.publish(4, 4, payload(large(pahoconn.MaxPacketBytes+1))) // too large for pahoconn
		p.publish(0, 0, payload(large(3*pahoconn.MaxPacketBytes)), qos(0))
		p.publish(5, 5)
		p.expectAcks(1, 2, 3, 5) // 4 can't be kept
		a.expectStored(t, []string{"1", "5"})
		// Two goroutines reject messages, so LastRejected may be any of the large ones.
		st := s.Status()
		if st.Rejected != 4 {
			t.Errorf("st.Rejected = %v, want 4", st.Rejected)
		}
		if st.Received != 6 {
			t.Errorf("st.Received = %v, want 6", st.Received)
		}
		if !strings.Contains(st.LastRejected, "large") {
			t.Errorf("st.LastRejected = %q, want it to contain \"large\"", st.LastRejected)
		}
		if st.ConnectedSince.IsZero() {
			t.Error("st.ConnectedSince is not set")
		}
	})
}

func TestRejectedQoS0MessagesAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{appendErr: ingest.ErrFull}
		s, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		p.publish(1, 50, qos(0))
		synctest.Wait()
		a.set(func(a *fakeAppender) { a.appendErr = nil })
		p.publish(51, 60, qos(0))
		synctest.Wait()
		if st := s.Status(); st.DroppedQoS0 != 50 || st.Committed != 10 || st.InWindow != 0 {
			t.Errorf("status: got %+v, want 50 dropped, 10 committed", st)
		}
	})
}

func TestPubrecAfterCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		config := testConfig
		config.Topics = rules(2, "plant/#")
		_, b, _ := start(t, config, a)
		p := b.serve(true)
		p.publish(7, 7, qos(2))
		synctest.Wait()
		if len(p.in) != 0 {
			t.Fatalf("before the commit: got %v, want no packet", <-p.in)
		}
		a.commit(nil)
		if rec := expect[*packets.PubrecPacket](p); rec.MessageID != 7 {
			t.Errorf("PUBREC: got packet id %d, want 7", rec.MessageID)
		}
		rel := packets.NewControlPacket(packets.Pubrel).(*packets.PubrelPacket)
		rel.MessageID = 7
		p.send(rel)
		if comp := expect[*packets.PubcompPacket](p); comp.MessageID != 7 {
			t.Errorf("PUBCOMP: got packet id %d, want 7", comp.MessageID)
		}
	})
}

// A large message takes minutes on a slow link, and every PINGRESP is stuck behind it, but the connection
// stays open. If the broker stalls in the middle of a message, the connection is closed.
func TestSlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{}
		_, b, _ := start(t, testConfig, a)
		p := b.serve(true)
		p.noPings.Store(true)
		m := packet.Publish{Topic: []byte("plant/photo"), QoS: 1, PacketID: 1, Payload: large(700_000)}
		link, whole := slowlink.Conn{Conn: p.conn, BytesPerSecond: 40_000 / 8}, m.AppendTo(nil, packet.V311)
		if _, err := link.Write(whole); err != nil {
			t.Fatal(err)
		}
		if ack := expect[*packets.PubackPacket](p); ack.MessageID != 1 || !slices.Equal(a.stored(), []string{string(m.Payload)}) {
			t.Errorf("got %v and %d records, want the message", ack, len(a.stored()))
		}
		link.Write(whole[:100_000])
		p.awaitClose()
	})
}

// The mark of a replay hides a message from the site, so a broker needs the same grant for it as a device.
func TestReplayedMessagesNeedPermission(t *testing.T) {
	for rules, want := range map[string][]string{
		"":                                      {"2"},
		"user b\ntopic readwrite #":             {"2"},
		"user other\ntopic write $kafka/mirror": {"2"},
		"user b\ntopic write $kafka/mirror":     {"1", "2"},
	} {
		config := testConfig
		config.Topics = topicmap.Rules{{Filter: "#", Direction: topicmap.In, QoS: 1}}
		if rules != "" {
			path := filepath.Join(t.TempDir(), "acl")
			await.NoError(t, os.WriteFile(path, []byte(rules), 0o600))
			config.Permissions = acl.Open(path).Permissions("b", "")
		}
		synctest.Test(t, func(t *testing.T) {
			a := &fakeAppender{}
			s, b, _ := start(t, config, a)
			p := b.serve(true)
			p.publish(1, 1, on("replayed/a"))
			p.publish(2, 2)
			p.expectAcks(1, 2)
			a.expectStored(t, want)
			isReported := strings.Contains(s.Status().LastRejected, "topic write $kafka/mirror")
			isRejected := len(want) == 1
			if isReported != isRejected {
				t.Errorf("with the ACL %q: LastRejected is %q", rules, s.Status().LastRejected)
			}
			if isRejected {
				a.expectKept(t, keptMessage{Topic: "replayed/a", Payload: "1", Reason: errReplayed.Error()})
			}
		})
	}
}
