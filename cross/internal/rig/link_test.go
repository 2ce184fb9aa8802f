package rig

import (
	"bytes"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// send carries n bytes over m and returns how long that took.
func send(t *testing.T, m *modem, n int) time.Duration {
	began := time.Now()
	want := bytes.Repeat([]byte("0123456789"), n/10)
	var got bytes.Buffer
	m.carry(&got, io.NopCloser(bytes.NewReader(want)), nil)
	if !bytes.Equal(got.Bytes(), want) {
		t.Errorf("the %d bytes that arrived differ from the %d that were sent", got.Len(), len(want))
	}
	return time.Since(began)
}

func TestLinkDelaysByRateAndRoundTrip(t *testing.T) {
	for _, c := range []struct {
		link  Link
		bytes int
		want  time.Duration
	}{
		{Link{}, 1_000_000, 0},
		{Link{RoundTrip: time.Second}, 1_000_000, 500 * time.Millisecond},
		{LTE, 1_250_000, 2050 * time.Millisecond},
		{Satellite, 320, 310 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := &modem{link: c.link}
			if got := send(t, m, c.bytes); got != c.want {
				t.Errorf("%+v: %d bytes took %v, want %v", c.link, c.bytes, got, c.want)
			}
			if got := m.delivered.Load(); got != int64(c.bytes) {
				t.Errorf("%+v: counted %d bytes, want %d", c.link, got, c.bytes)
			}
		})
	}
}

func TestConnectionsShareTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &modem{link: Satellite}
		time.Sleep(time.Hour) // an idle link does not accumulate credit
		began := time.Now()
		var connections sync.WaitGroup
		for range 3 {
			connections.Go(func() { send(t, m, 320_000) })
		}
		connections.Wait()
		if got, want := time.Since(began), 30300*time.Millisecond; got != want {
			t.Errorf("three connections with 10 s of data each took %v, want %v", got, want)
		}
	})
}

func TestCutDropsDataInTransit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, cut := &modem{link: Satellite}, make(chan struct{})
		time.AfterFunc(Satellite.RoundTrip/4, func() { close(cut) })
		var got bytes.Buffer
		m.carry(&got, io.NopCloser(bytes.NewReader(make([]byte, 1<<20))), cut)
		if got.Len() > 0 {
			t.Errorf("%d bytes arrived, want none", got.Len())
		}
	})
}
