package api

import (
	"testing"
	"time"
)

func TestCadence(t *testing.T) {
	for name, test := range map[string]struct {
		records, every, silence int // the last two in seconds
		want                    Cadence
	}{
		"nothing":          {0, 1, 60, Silent},
		"one message":      {1, 1, 5, Sporadic},
		"long ago":         {1, 1, 200, Silent},
		"a burst":          {5, 1, 5, Sporadic},
		"each second":      {60, 1, 0, Steady},
		"each minute":      {5, 60, 50, Steady},
		"has stopped":      {60, 1, 30, Sporadic},
		"each ten minutes": {5, 600, 10, Sporadic},
	} {
		var m CadenceMeter
		var got Cadence
		for second := 0; second <= test.records*test.every+test.silence; second += 5 {
			got = m.Update(time.Unix(int64(second), 0), int64(100+min(test.records, second/test.every)))
		}
		if got != test.want {
			t.Errorf("%s: got %d, want %d", name, got, test.want)
		}
	}
}
