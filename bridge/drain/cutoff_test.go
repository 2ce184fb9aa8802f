package drain

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestCutOff: a gateway has lost the connection to its site. It stops sending while another gateway drains the partition.
func TestCutOff(t *testing.T) {
	for name, test := range map[string]struct {
		isCutOff bool
		other    int64 // position of another drainer when this gateway asks the centre; 0: no other gateway drains
		stops    bool
	}{
		"connected to the site":            {false, 0, false},
		"cut off, no other gateway drains": {true, 0, false},
		"cut off, another gateway drains":  {true, 900, true},
	} {
		runInBubble(t, name, func(t *testing.T) {
			log := newFakeLog(t, 0, 100)
			var isCutOff atomic.Bool
			b := startDrainWith(t, log, nil, Tenure{}, Config{CutOff: isCutOff.Load})
			b.answer(b.sink.take())
			isCutOff.Store(test.isCutOff)
			b.sink.setPosition(test.other)
			for range 2 {
				b.answer(b.sink.take())
			}
			time.Sleep(CutOffPause)
			sent := b.sink.take()
			if stops := len(sent) == 0; stops != test.stops {
				t.Fatalf("batches %v were sent, the drain should stop: %v", bases(sent), test.stops)
			}
			if !test.stops {
				return
			}
			if at, _ := b.Cursor(testPartition); at != test.other {
				t.Errorf("cursor: got %d, want %d", at, test.other)
			}
			b.sink.setPosition(test.other + 20) // the other gateway has sent more
			time.Sleep(CutOffInterval)
			wantBases(t, "while another gateway drains", b.sink.take())
			time.Sleep(CutOffInterval)
			wantBases(t, "when the other gateway has stopped", b.sink.take(), test.other+20)
		})
	}
}

// TestRemoveStopsAtOnce: after Remove no batch is sent, even while answers are still to come.
func TestRemoveStopsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 100), nil)
		b.answer(b.sink.take())
		sent := b.sink.take()
		began := time.Now()
		ended := b.Remove(testPartition)
		b.answer(sent[:1])
		wantBases(t, "after Remove", b.sink.take())
		<-ended
		if took := time.Since(began); took != StopGrace {
			t.Errorf("Remove took %s, want %s", took, StopGrace)
		}
	})
}
