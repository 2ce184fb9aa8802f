package drain

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/retry"
)

// newTestUplink returns an UplinkState in the off state, and its log output.
func newTestUplink() (*UplinkState[string], *bytes.Buffer) {
	l, logged := &UplinkState[string]{}, &bytes.Buffer{}
	l.Init(time.Now, slog.New(slog.NewTextHandler(logged, nil)), status.Uplink{Brokers: []string{"seed"}})
	return l, logged
}

// TestUplinkStateAwait checks that Await blocks until the uplink is up, and then returns the current value.
func TestUplinkStateAwait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := newTestUplink()
		got := make(chan string, 1)
		wait := func() {
			go func() {
				conn, err := l.Await(t.Context())
				if err != nil {
					t.Error(err)
				}
				got <- conn
			}()
			synctest.Wait()
		}
		wait()
		for _, state := range []string{status.UplinkConnecting, status.UplinkDown, status.UplinkConnecting} {
			l.SetState(state, errors.New("no route"))
			synctest.Wait()
			if len(got) > 0 {
				t.Fatalf("Await returned while the state was %s", state)
			}
		}
		l.Up("first", func(*status.Uplink) {})
		if conn := <-got; conn != "first" {
			t.Errorf("got %q, want first", conn)
		}
		wait()
		if conn := <-got; conn != "first" {
			t.Errorf("the uplink was already up: got %q, want first", conn)
		}
		l.SetState(status.UplinkConnecting, nil)
		wait()
		if len(got) > 0 {
			t.Errorf("got %q while the uplink was not up", <-got)
		}
		l.Up("second", func(*status.Uplink) {})
		if conn := <-got; conn != "second" {
			t.Errorf("got %q, want the new value", conn)
		}
		l.SetState(status.UplinkOff, nil)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := l.Await(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("canceled context: got %v", err)
		}
	})
}

// TestUplinkStateRefresh checks that one upstream check serves all concurrent calls to Refresh, and that none
// of them returns the old value.
func TestUplinkStateRefresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := newTestUplink()
		l.Up("old", func(*status.Uplink) {})
		got := make(chan string, 2)
		for range cap(got) {
			go func() {
				conn, err := l.Refresh(t.Context())
				if err != nil {
					t.Error(err)
				}
				got <- conn
			}()
		}
		synctest.Wait()
		<-l.wake
		select {
		case <-l.wake:
			t.Error("two checks were requested, want one")
		default:
		}
		l.SetState(status.UplinkDown, nil)
		synctest.Wait()
		if len(got) > 0 {
			t.Errorf("got %q without a response", <-got)
		}
		l.Up("new", func(*status.Uplink) {})
		for range cap(got) {
			if conn := <-got; conn != "new" {
				t.Errorf("got %q, want new", conn)
			}
		}
	})
}

// TestUplinkStateStatus checks that the status has the time and reason of the last change, and that each
// change is logged once.
func TestUplinkStateStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, logged := newTestUplink()
		began := time.Now()
		l.SetState(status.UplinkConnecting, nil)
		for range 3 {
			time.Sleep(time.Second)
			l.SetState(status.UplinkDown, errors.New("no route"))
			l.SetState(status.UplinkConnecting, nil)
		}
		if s := l.Status(); s.LastError != "no route" {
			t.Errorf("while it fails: got %+v, want the last error", s)
		}
		for range 3 {
			time.Sleep(time.Second)
			l.Up("", func(u *status.Uplink) { u.ClusterID, u.Brokers = "c", []string{"a", "b"} }, "cluster", "c")
		}
		s := l.Status()
		if s.State != status.UplinkUp || !s.Since.Equal(began.Add(4*time.Second)) || s.ClusterID != "c" {
			t.Errorf("up: got %+v, want the time of the change, and the cluster", s)
		}
		s.Brokers[0] = "x"
		if got := l.Status().Brokers[0]; got != "a" {
			t.Errorf("the uplink shares its addresses with the caller: got %s, want a", got)
		}
		l.SetState(status.UplinkOff, nil)
		log := logged.String()
		if strings.Count(log, "uplink is down") != 1 || strings.Count(log, "uplink is up") != 1 || !strings.Contains(log, "cluster=c") {
			t.Errorf("got log %s, want one line for each of up and down", log)
		}
	})
}

func TestReconnectDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := retry.Backoff{Min: MinBackoff, Max: MaxBackoff}
		var refused, timedOut, noRoute time.Duration // the longest delays
		for range 100 {
			refused = max(refused, ReconnectDelay(&b, time.Now(), syscall.ECONNREFUSED))
			timedOut = max(timedOut, ReconnectDelay(&b, time.Now().Add(-10*time.Second), context.DeadlineExceeded))
			noRoute = max(noRoute, ReconnectDelay(&b, time.Now(), syscall.ENETUNREACH))
		}
		if refused < MaxBackoff/2 || timedOut != MinBackoff || noRoute != time.Second {
			t.Errorf("got %s after a refusal, %s after a timeout and %s without a route", refused, timedOut, noRoute)
		}
	})
}

// The response to the last batch ends an attempt, and the next one waits for the uplink. The batch counts as drained in
// the meantime. Otherwise the ledger would expect it in the next cluster, and `cistern verify` would call it missing.
func TestLastBatchBeforeAnOutageCountsAsDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		td := startDrain(t, newFakeLog(t, 0, 1), nil)
		last := td.sink.take()
		td.sink.reconnect()
		time.Sleep(2 * uplinkInterval)
		restore := td.sink.replaceCluster()
		td.respond(last)
		synctest.Wait()
		end := td.log.EndOffset()
		if got, _ := td.Cursor(td.log.Partition()); got != end {
			t.Errorf("during the outage, the cursor is %d, want %d", got, end)
		}

		restore()
		td.log.grow(t, 1)
		td.respondAll()
		all := td.state.checkpoint(t).Ledger.Destinations
		if len(all) != 2 || all[1].From != end {
			t.Errorf("the destinations are %+v, want a second one from offset %d", all, end)
		}
	})
}

// A copy of the log has continued in a new cluster, from a later position than this cursor's. The ledger must not expect
// the records in between there: they may have gone to the previous cluster.
func TestNewClusterIsExpectedToHaveOnlyWhatIsSentThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		td := startDrain(t, newFakeLog(t, 0, 1), nil)
		td.respondAll()
		restore := td.sink.replaceCluster()
		td.sink.reconnect()
		time.Sleep(2 * uplinkInterval)
		td.log.grow(t, 3)
		const found = 30
		td.sink.setPosition(found)
		restore()
		wantBases(t, "in the new cluster", td.respondAll(), found)
		all := td.state.checkpoint(t).Ledger.Destinations
		if len(all) != 2 || all[1].From != found {
			t.Errorf("the destinations are %+v, want a second one from offset %d", all, found)
		}
	})
}
