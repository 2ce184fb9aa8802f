package peer

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore/replica"
)

func TestTransit(t *testing.T) {
	type request struct {
		pause, takes time.Duration // before it is sent, and on its way
		bytes        int
		wantDelayed  bool
	}
	const slow = replica.MaxGap - time.Millisecond
	for name, requests := range map[string][]request{
		"a short cut":          {{bytes: 100}, {takes: time.Second, bytes: 100, wantDelayed: true}},
		"an idle connection":   {{bytes: 100}, {pause: time.Minute, bytes: 100}},
		"a cut at the start":   {{takes: 2 * time.Second, bytes: 100, wantDelayed: true}},
		"a long link":          {{takes: time.Second, bytes: 100}, {takes: time.Second, bytes: 100}},
		"a queue that grows":   {{bytes: 100}, {takes: slow, bytes: 100}, {takes: 2 * slow, bytes: 100}},
		"a picture by radio":   {{bytes: 100}, {takes: 10 * time.Second, bytes: 1 << 20}},
		"a poll that is first": {{bytes: 100}, {takes: time.Second}, {takes: time.Second, bytes: 100, wantDelayed: true}},
	} {
		synctest.Test(t, func(t *testing.T) {
			sender := encoder{start: time.Now()}
			time.Sleep(time.Second) // the handshake, which takes at least as long as a request on a long link
			leader := transit{arrivedAt: time.Now()}
			for i, r := range requests {
				time.Sleep(r.pause)
				req := sender.request([]*replica.Append{{Batch: make([]byte, r.bytes)}})
				time.Sleep(r.takes)
				if got := leader.isDelayed(req); got != r.wantDelayed {
					t.Errorf("%s, request %d: delayed=%t, want %t", name, i, got, r.wantDelayed)
				}
			}
		})
	}
}
