package fleet

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
)

// writeAges adds examples to TestMessages.
func writeAges(b *strings.Builder) {
	for _, n := range []int{1, 3} {
		s := newTestSite("a")[:n]
		s[0].SeenSeconds = 180
		v := NewView(start, "a", s)
		writeView(b, fmt.Sprintf("1 of %d reports is overdue", n), v)
		fmt.Fprintf(b, "  %s\n", v.Pipeline.Age)
	}
	s := newTestSite("a")
	s[2].State = Unresponsive
	fmt.Fprintf(b, "  while one is offline: %s\n", NewView(start, "a", s).Pipeline.Age)
}

// A Reader's view and its history age, whether the gateway falls silent or the topic can't be read.
func TestReaderShowsAges(t *testing.T) {
	type shown struct {
		Summary, Age, Upstream, Out, State string
		Healthy, HasRates                  bool
	}
	for name, test := range map[string]struct {
		after  time.Duration
		isRead bool
		want   shown
	}{
		"due":     {2 * time.Minute, true, shown{"All is well.", "The report is 2m old.", "connected", "3.0/s", "ok", true, true}},
		"overdue": {3 * time.Minute, true, shown{"All was well 3m ago.", "The report is 3m old.", "state unknown", "was 3.0/s", "unknown", true, true}},
		"unread":  {20 * time.Second, false, shown{"Not all reports were read.", "The report is 20s old.", "state unknown", "was 3.0/s", "unknown", false, false}},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := NewReader(kafka.Config{Brokers: []string{"unused"}}, topic, "")
			first := report("a", "g", 0)
			first.NextSeconds, first.Uplink, first.Rates = 120, status.UplinkUp, api.Rates{Received: 3, Drained: 3}
			r.fleet.Add(first.Key(), []byte(mustMarshal(t, first)), time.Now())
			r.read = time.Now()
			if time.Sleep(test.after); test.isRead {
				r.read = time.Now()
			}
			v, h := r.View(t.Context(), ""), r.History("")
			p := v.Pipeline
			got := shown{v.Summary.Headline, p.Age, p.Upstream.Note, p.Out.Text, v.Gateways[0].StateText, v.Summary.Healthy, h.In[len(h.In)-1] != nil}
			if diff := cmp.Diff(test.want, got); diff != "" {
				t.Errorf("%s (-want +got):\n%s", name, diff)
			}
			if !v.Time.Equal(time.Now()) {
				t.Errorf("%s: the view's time is %s, want %s", name, v.Time, time.Now())
			}
		})
	}
}
