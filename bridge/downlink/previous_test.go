package downlink

import (
	"testing"

	"cistern/segstore/batch"
)

// Commands that an earlier version stored have their position in the header cistern.order.
func TestOriginInPreviousHeader(t *testing.T) {
	want := Origin{Partition: 1, Next: 2, Time: 3, Sum: 0xab}
	for _, name := range []string{"cistern.order", "cistern.position"} {
		r := &batch.Record{Headers: []batch.RecordHeader{textHeader(name, "1/2/3/ab")}}
		if got, ok := parseOrigin(r); got != want || !ok {
			t.Errorf("%s: got %+v, %t; want %+v, true", name, got, ok, want)
		}
	}
}
