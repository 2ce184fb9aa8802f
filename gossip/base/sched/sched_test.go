package sched

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

func TestYieldsOnlyOnOneCoreAndAfterInterval(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, test := range []struct {
		cores int
		step  time.Duration
		want  bool
	}{{1, yieldInterval, true}, {1, yieldInterval / 2, false}, {2, yieldInterval, false}} {
		runtime.GOMAXPROCS(test.cores)
		synctest.Test(t, func(t *testing.T) {
			var y Yielder
			y.Yield()
			time.Sleep(test.step)
			before := time.Now()
			y.Yield()
			if got := time.Since(before) > 0; got != test.want {
				t.Errorf("%d cores, a step of %v: yielded is %t, want %t", test.cores, test.step, got, test.want)
			}
		})
	}
}
