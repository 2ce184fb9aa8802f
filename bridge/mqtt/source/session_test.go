package source

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/eclipse/paho.mqtt.golang/packets"

	"cistern/bridge/status"
	"cistern/segstore/ingest"
)

func TestCleanStop(t *testing.T) {
	t.Run("waits for in-flight commits", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			a := &fakeAppender{manual: true}
			_, b, stop := start(t, testConfig, a)
			p := b.serve(true)
			p.publish(1, 4)
			synctest.Wait()
			go func() {
				time.Sleep(20 * time.Millisecond)
				a.commit(nil)
			}()
			stop()
			p.expectAcks(ids(1, 4)...)
		})
	})
	t.Run("does not acknowledge uncommitted messages", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			a := &fakeAppender{manual: true}
			_, b, stop := start(t, testConfig, a)
			p := b.serve(true)
			p.publish(1, 4)
			synctest.Wait()
			began := time.Now()
			stop()
			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("stopping took %s, want at most 3 s", took)
			}
			expect[*packets.DisconnectPacket](p)
			a.commit(nil)
			p.expectAcks()
		})
	})
	t.Run("with a full window and a full gateway", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			a := &fakeAppender{appendErr: ingest.ErrFull}
			_, b, stop := start(t, testConfig, a)
			p := b.serve(true)
			go p.publish(1, 30)
			synctest.Wait()
			stop()
			p.expectAcks()
		})
	})
	t.Run("before CONNACK", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			_, b, stop := start(t, testConfig, &fakeAppender{})
			p := <-b.conns
			expect[*packets.ConnectPacket](p)
			began := time.Now()
			stop()
			if took := time.Since(began); took > time.Second {
				t.Errorf("stopping took %s, want at most 1 s", took)
			}
		})
	})
}

// Rejected filters are shown in the status and retried later.
func TestRejectedSubscriptions(t *testing.T) {
	config := testConfig
	config.Topics = rules(1, "a/#", "b/#", "c/#")
	synctest.Test(t, func(t *testing.T) {
		s, b, _ := start(t, config, &fakeAppender{})
		p := b.accept(false)
		subscribe := expect[*packets.SubscribePacket](p)
		codes := make([]byte, 3)
		for i, topic := range subscribe.Topics {
			codes[i] = map[string]byte{"a/#": 1, "b/#": 0x80, "c/#": 0}[topic]
		}
		p.suback(subscribe.MessageID, codes...)
		synctest.Wait()
		st := s.Status()
		want := []status.BridgeSubscription{{Filter: "a/#", Granted: true, QoS: 1}, {Filter: "b/#"}, {Filter: "c/#", Granted: true}}
		for i, sub := range st.Subscriptions {
			if (sub.Error != "") != (i > 0) {
				t.Errorf("%s: got error %q, want one = %t", sub.Filter, sub.Error, i > 0)
			}
			sub.Error = ""
			if sub != want[i] {
				t.Errorf("subscription: got %+v, want %+v", sub, want[i])
			}
		}
		if st.LastError == "" || st.ConnectedSince.IsZero() {
			t.Errorf("status: got %+v, want a connection and an error", st)
		}

		// Only the rejected filter is retried.
		subscribe = expect[*packets.SubscribePacket](p)
		if !slices.Equal(subscribe.Topics, []string{"b/#"}) {
			t.Errorf("second SUBSCRIBE: got %v, want b/#", subscribe.Topics)
		}
		p.suback(subscribe.MessageID, 1)
		synctest.Wait()
		if got := s.Status().Subscriptions[1]; got != (status.BridgeSubscription{Filter: "b/#", Granted: true, QoS: 1}) {
			t.Errorf("subscription: got %+v, want it granted", got)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		s, b, _ := start(t, config, &fakeAppender{})
		p := b.accept(false)
		p.awaitClose() // since SUBACK is missing
		expectError(t, s, "subscribe: the broker did not respond")
	})
}

func TestLostSessionIsCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b, _ := start(t, testConfig, &fakeAppender{})
		for i, present := range []bool{false, true, false} {
			p := b.serve(present)
			synctest.Wait()
			if st := s.Status(); st.SessionPresent != present || st.SessionsLost != int64(i/2) {
				t.Errorf("status of connection %d: got %+v, want %d lost sessions", i, st, i/2)
			}
			p.conn.Close()
		}
		expectError(t, s, "another client with the id")
	})
}

func TestReconnectBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, b, _ := start(t, testConfig, &fakeAppender{})
		var delays []time.Duration
		for range 12 {
			began := time.Now()
			p := <-b.conns
			delays = append(delays, time.Since(began))
			p.conn.Close()
		}
		if delays[0] != 0 {
			t.Errorf("first attempt after %s", delays[0])
		}
		for i, delay := range delays[1:] {
			ceiling := min(defaultTiming.minBackoff<<i, defaultTiming.maxBackoff)
			if delay < ceiling/2 || delay > ceiling+time.Millisecond {
				t.Errorf("delay %d is %s, want %s to %s", i, delay, ceiling/2, ceiling)
			}
		}
	})
}

// With MQTT 3.1.1, a filter that is covered by another would deliver messages twice, so it is used only if
// the broker rejects the wider one.
func TestCoveredFilters(t *testing.T) {
	config := testConfig
	config.Topics = rules(1, "a/x", "a/+", "a/#", "b/x", "b/#")
	synctest.Test(t, func(t *testing.T) {
		s, b, _ := start(t, config, &fakeAppender{})
		p := b.accept(false)
		for _, want := range [][]string{{"a/#", "b/#"}, {"b/x"}} {
			subscribe := expect[*packets.SubscribePacket](p)
			if got := slices.Sorted(slices.Values(subscribe.Topics)); !slices.Equal(got, want) {
				t.Fatalf("SUBSCRIBE: got %q, want %q", got, want)
			}
			var codes []byte
			for _, topic := range subscribe.Topics {
				codes = append(codes, map[string]byte{"a/#": 1, "b/#": 0x80, "b/x": 1}[topic])
			}
			p.suback(subscribe.MessageID, codes...)
		}
		synctest.Wait()
		for _, sub := range s.Status().Subscriptions {
			if sub.Granted != (sub.Filter != "b/#") {
				t.Errorf("got %+v, want only b/# rejected", sub)
			}
		}
	})
}
