package main

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestPairedComparison(t *testing.T) {
	results := map[string][]float64{"new": {90, 50, 120}, "old": {100, 200, 80}}
	var order []string
	ours, theirs, err := interleave(3, "new", "old", func(binary string) (rates, error) {
		order = append(order, binary)
		r := rates{committed: results[binary][0]}
		results[binary] = results[binary][1:]
		return r, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"new", "old", "old", "new", "new", "old"}, order); diff != "" {
		t.Errorf("order of the runs (-want +got):\n%s", diff)
	}
	got := comparePairs(ours, theirs, func(r rates) float64 { return r.committed })
	if want := (pairedResult{ours: 90, theirs: 100, lowest: 0.25, highest: 1.5}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
