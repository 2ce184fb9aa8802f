package api

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// However many reasons there are, at most maxRejections entries are kept, and together they count every
// record.
func TestRejectionsAreBounded(t *testing.T) {
	var all []Rejection
	for i := range 1000 {
		at := time.Unix(int64(i*7%1000), 0)
		all = AddRejection(all, Rejection{Reason: fmt.Sprint("R", i%50), Detail: fmt.Sprint(i), Records: 2, Last: at})
		sum := int64(0)
		for _, r := range all {
			sum += r.Records
		}
		sorted := slices.IsSortedFunc(all, func(a, b Rejection) int { return a.Last.Compare(b.Last) })
		if len(all) > maxRejections || sum != int64(2*i+2) || !sorted {
			t.Fatalf("after %d rejections: got %+v, want at most %d entries, sorted, with all records", i+1, all, maxRejections)
		}
	}
	if newest := all[len(all)-1]; newest.Last.Unix() != 999 {
		t.Errorf("got %+v as the last entry, want the newest", newest)
	}
}
