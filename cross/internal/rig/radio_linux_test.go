package rig

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"
)

// arrivalTimes records the time of each write.
type arrivalTimes []time.Time

func (a *arrivalTimes) Write(b []byte) (int, error) {
	*a = append(*a, time.Now())
	return len(b), nil
}

// A burst of 1,000 full packets crosses the link, in simulated time.
func TestRadioCarriesPackets(t *testing.T) {
	const packetBytes, ipv4, ipv6 = 1500, 0x45, 0x60
	far := Link{RoundTrip: time.Second}
	slow := Link{RoundTrip: time.Second, BitsPerSecond: 10 * 8 * packetBytes}
	for name, test := range map[string]struct {
		before, after      Conditions // the burst
		header             byte
		counted            int64 // packets
		arrived, tolerance int
		last               time.Duration
	}{
		"delay":          {header: ipv4, before: Conditions{Link: far}, counted: 1000, arrived: 1000, last: 500 * time.Millisecond},
		"rate and queue": {header: ipv4, before: Conditions{Link: slow}, counted: 21, arrived: 21, last: 2600 * time.Millisecond},
		"loss":           {header: ipv4, before: Conditions{Loss: 0.1}, counted: 1000, arrived: 900, tolerance: 30},
		"no coverage":    {header: ipv4, before: Conditions{NoCoverage: true}},
		"coverage ends":  {header: ipv4, before: Conditions{Link: far}, after: Conditions{NoCoverage: true}, counted: 1000},
		"IPv6":           {header: ipv6},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var arrivals arrivalTimes
				r, start := &Radio{conditions: test.before}, time.Now()
				burst := bytes.Repeat([]byte{test.header}, 1000*packetBytes)
				r.carry(&arrivals, bytes.NewReader(burst), &r.traffic.Sent, 1)
				r.Set(test.after)
				r.Close()

				if got, want := r.Traffic().Sent, test.counted*packetBytes; got != want {
					t.Errorf("counted %d bytes, want %d", got, want)
				}
				n := len(arrivals)
				if n < test.arrived-test.tolerance || n > test.arrived+test.tolerance {
					t.Errorf("%d packets arrived, want %d ± %d", n, test.arrived, test.tolerance)
				}
				if n > 0 && arrivals[n-1].Sub(start) != test.last {
					t.Errorf("the last packet arrived after %s, want %s", arrivals[n-1].Sub(start), test.last)
				}
			})
		})
	}
}
