package health

import (
	"testing"
	"time"

	"cistern/agent/api"
)

func TestCadence(t *testing.T) {
	for name, test := range map[string]struct {
		records, every, silence int // the last two in seconds
		want                    api.Cadence
	}{
		"nothing":          {0, 1, 60, api.Silent},
		"one message":      {1, 1, 5, api.Sporadic},
		"long ago":         {1, 1, 200, api.Silent},
		"a burst":          {5, 1, 5, api.Sporadic},
		"each second":      {60, 1, 0, api.Steady},
		"each minute":      {5, 60, 50, api.Steady},
		"has stopped":      {60, 1, 30, api.Sporadic},
		"each ten minutes": {5, 600, 10, api.Sporadic},
	} {
		var m CadenceMeter
		var got api.Cadence
		for second := 0; second <= test.records*test.every+test.silence; second += 5 {
			got = m.Update(time.Unix(int64(second), 0), int64(100+min(test.records, second/test.every)))
		}
		if got != test.want {
			t.Errorf("%s: got %d, want %d", name, got, test.want)
		}
	}
}
