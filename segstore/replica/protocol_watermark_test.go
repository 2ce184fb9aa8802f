package replica

import "testing"

func TestNextHighWatermark(t *testing.T) {
	for _, c := range []struct {
		name     string
		now      int64
		ends     []int64
		isr, min int
		want     int64
	}{
		{"one replica", 3, []int64{5}, 1, 1, 5},
		{"lowest end of three", 3, []int64{9, 5, 7}, 3, 2, 5},
		{"ends below the current high watermark", 6, []int64{9, 5}, 2, 2, 6},
		{"unknown end", 3, []int64{9, -1}, 2, 2, 3},
		{"too few in sync", 3, []int64{9}, 1, 2, 3},
	} {
		if got := nextHighWatermark(c.now, c.ends, c.isr, c.min); got != c.want {
			t.Errorf("%s: high watermark %d, want %d", c.name, got, c.want)
		}
	}
}
