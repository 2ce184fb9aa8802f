package soak

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
)

// The resources that must stay flat.
const (
	anonymousMemory = iota
	heap
	goroutines
	sockets
	files
	disk
	storedReadings
	resourceCount
)

// resources has the name of each resource, and by how much its median varies without a leak.
var resources = [resourceCount]struct {
	name  string
	noise float64
}{
	anonymousMemory: {"anonymous MiB", 4},
	heap:            {"heap MiB", 4}, // just after a collection; includes the garbage of requesting that
	goroutines:      {"goroutines", 10},
	sockets:         {"sockets", 8},
	files:           {"other descriptors", 24},   // a segment stays open until it is freed, and many are freed at once
	disk:            {"disk MiB", 16},            // four segments
	storedReadings:  {"stored readings", 60_000}, // 10 minutes of them: segments are freed in bursts
}

// usage is one gateway's use of each resource.
type usage [resourceCount]float64

func (u usage) String() string {
	var parts []string
	for r, value := range u {
		parts = append(parts, fmt.Sprintf("%.5g %s", math.Round(10*value)/10, resources[r].name))
	}
	return strings.Join(parts, ", ")
}

// history has the usage of each gateway after each round.
type history [][]usage

// medians returns a gateway's median use of a resource in each quarter of the rounds.
func (h history) medians(gateway, resource int) (medians [4]float64) {
	for quarter := range medians {
		var values []float64
		for _, round := range h[quarter*len(h)/4 : (quarter+1)*len(h)/4] {
			values = append(values, round[gateway][resource])
		}
		slices.Sort(values)
		medians[quarter] = values[len(values)/2]
	}
	return medians
}

// growth returns an error for each resource that a gateway uses more of in the last quarter than any gateway did in the second. In the
// first quarter, caches and the journal are still filling, and they fill again in a gateway that has restarted or lost its disk.
// Medians ignore the single rounds in which a gateway happens to lead more or is repacking.
func (h history) growth() (errs []error) {
	for r, resource := range resources {
		var before float64
		for gateway := range h[0] {
			before = max(before, h.medians(gateway, r)[1])
		}
		for gateway := range h[0] {
			if last := h.medians(gateway, r)[3]; last > before+resource.noise {
				errs = append(errs, fmt.Errorf("gateway-%d: %s grew from %.1f to %.1f, want at most %g more", gateway+1, resource.name, before, last, resource.noise))
			}
		}
	}
	return errs
}

func (h history) table() string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(w, "\tmedians of %d rounds\t1st quarter\t2nd\t3rd\t4th\t\n", len(h))
	for gateway := range h[0] {
		for r, resource := range resources {
			m := h.medians(gateway, r)
			fmt.Fprintf(w, "gateway-%d\t%s\t%.1f\t%.1f\t%.1f\t%.1f\t\n", gateway+1, resource.name, m[0], m[1], m[2], m[3])
		}
	}
	w.Flush()
	return b.String()
}

func TestGrowthFindsOnlyLeaks(t *testing.T) {
	const rounds = 80 // about an hour
	for name, test := range map[string]struct {
		goroutines func(round int) int
		isLeak     bool
	}{
		"flat":                  {func(int) int { return 100 }, false},
		"warming up":            {func(round int) int { return 10 * min(round, rounds/4) }, false},
		"restarted":             {func(round int) int { return min(100, 2*round) }, false},
		"single peaks":          {func(round int) int { return 100 + 500*(round%8/7)*(round/40) }, false},
		"one every third round": {func(round int) int { return 100 + round/3 }, true},
	} {
		var h history
		for round := range rounds {
			h = append(h, []usage{{goroutines: 100}, {goroutines: float64(test.goroutines(round))}})
		}
		if errs := h.growth(); (len(errs) > 0) != test.isLeak {
			t.Errorf("%s: got %v, want a leak: %t", name, errs, test.isLeak)
		}
	}
}
