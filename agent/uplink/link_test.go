package uplink

import (
	"strings"
	"testing"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/netutil/dialer"
	"cistern/bridge/status"
)

func TestMarkIfSilent(t *testing.T) {
	now := time.Now()
	ago := func(seconds time.Duration) time.Time { return now.Add(-seconds * time.Second) }
	up := func(seconds time.Duration, bytes int) status.Uplink {
		return status.Uplink{State: status.UplinkUp, Awaited: status.PendingResponse{Since: ago(seconds), Transfer: drain.TransferTime(bytes, 0)}}
	}
	const drops, mute = "drops all packets", "does not respond"
	for name, test := range map[string]struct {
		uplink status.Uplink
		link   dialer.Link
		want   string // expected in the error; "" if the state does not change
	}{
		"idle, with a long poll":              {status.Uplink{State: status.UplinkUp}, dialer.Link{HeardAt: ago(28), AskedAt: ago(28)}, ""},
		"first record after an idle hour":     {up(1, 200), dialer.Link{HeardAt: ago(3600), Silence: time.Second}, ""},
		"short stall":                         {up(9, 200), dialer.Link{HeardAt: ago(9), Silence: 9 * time.Second}, ""},
		"dead link":                           {up(11, 200), dialer.Link{HeardAt: ago(11), Silence: 10 * time.Second}, drops},
		"dead link, large request":            {up(10, 1<<20), dialer.Link{HeardAt: ago(10), Silence: 10 * time.Second}, drops},
		"slow link, large request":            {up(25, 200_000), dialer.Link{HeardAt: ago(25)}, ""},
		"very slow link, large request":       {up(200, 200_000), dialer.Link{HeardAt: ago(200), Saturated: true, Silence: time.Second}, ""},
		"very slow link that dies":            {up(200, 200_000), dialer.Link{HeardAt: ago(200), Saturated: true, Silence: 10 * time.Second}, drops},
		"proxy that forwards nothing":         {up(12, 2000), dialer.Link{HeardAt: ago(12)}, mute},
		"slow broker that responds to probes": {up(25, 200), dialer.Link{HeardAt: ago(4)}, ""},
		"reconnecting after a reset":          {status.Uplink{State: status.UplinkConnecting}, dialer.Link{AskedAt: ago(1)}, ""},
		"reconnecting after a timeout":        {status.Uplink{State: status.UplinkConnecting}, dialer.Link{AskedAt: ago(30)}, mute},
		"down for a known reason":             {status.Uplink{State: status.UplinkDown}, dialer.Link{Silence: time.Minute}, ""},
	} {
		got, wantState := test.uplink, test.uplink.State
		if test.want != "" {
			wantState = status.UplinkDown
		}
		new(silence).markIfSilent(&got, test.link, now)
		if got.State != wantState || !strings.Contains(got.LastError, test.want) || (test.want == "" && got.LastError != "") {
			t.Errorf("%s: got %s, %q; want %s, %q", name, got.State, got.LastError, wantState, test.want)
		}
	}
}

func TestSaturatedRate(t *testing.T) {
	for samples, want := range map[string]float64{"": 0, "xxx": 0, "xxxx": 200, "..xx.xx": 200, "xxxxx..": 0} {
		var l linkLoad
		for i, s := range samples {
			l.add(loadSample{time.Unix(int64(5*i), 0), int64(1000 * i), 0, s == 'x'})
		}
		if got := l.saturatedRate(); got != want {
			t.Errorf("samples %q: got %v bytes/s, want %v", samples, got, want)
		}
	}
}

// A drain that moves to another gateway abandons its requests, which does not make the upstream responsive.
func TestSilenceEndsOnlyWithProgress(t *testing.T) {
	now := time.Now()
	asked := now.Add(-downAfter)
	for name, test := range map[string]struct {
		link dialer.Link
		want string
	}{
		"still silent":    {dialer.Link{HeardAt: asked}, status.UplinkDown},
		"response":        {dialer.Link{HeardAt: now}, status.UplinkUp},
		"data in transit": {dialer.Link{HeardAt: asked, Saturated: true}, status.UplinkUp},
	} {
		var s silence
		s.markIfSilent(&status.Uplink{State: status.UplinkUp, Awaited: status.PendingResponse{Since: asked}}, dialer.Link{HeardAt: asked}, now)
		got := status.Uplink{State: status.UplinkUp}
		s.markIfSilent(&got, test.link, now.Add(time.Second))
		if got.State != test.want {
			t.Errorf("%s: got %s, want %s", name, got.State, test.want)
		}
	}
}

func TestBytesPerMonth(t *testing.T) {
	var l linkLoad
	sample := loadSample{billed: 50_000}
	l.add(loadSample{}) // before the handshakes
	for _, perSecond := range []int64{10, 1000, 0} {
		for range billSamples {
			sample.at, sample.billed = sample.at.Add(5*time.Second), sample.billed+5*perSecond
			l.add(sample)
		}
		if got, want := l.bytesPerMonth(), perSecond*30*86400; got != want {
			t.Errorf("after ten minutes at %d bytes/s: got %d, want %d", perSecond, got, want)
		}
	}
}
