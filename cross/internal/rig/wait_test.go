package rig

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLongestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w waitMeter
		check := func(want time.Duration) {
			t.Helper()
			if got := w.longest(); got != want {
				t.Errorf("longest wait %v, want %v", got, want)
			}
		}
		check(0)
		w.start()
		time.Sleep(3 * time.Second)
		check(3 * time.Second) // the current wait counts
		w.acked()
		time.Sleep(time.Second)
		w.acked()
		check(3 * time.Second)
		time.Sleep(time.Second)
		w.reset()
		time.Sleep(time.Second)
		w.acked()
		check(2 * time.Second) // includes the one second before the reset
	})
}
