package metadata

import (
	"fmt"
	"strings"
	"testing"
)

// Sites whose names differ only in a number use all partitions of a topic before sharing any. If it is the
// last number that differs, they get consecutive partitions.
func TestFirstTargetByNumber(t *testing.T) {
	for _, name := range []string{"site-%d", "plant-%02d", "%d", "hall 7, line %d", "2026-%d-east", "press%dmill3", "b%d-f2-r11", strings.Repeat("9", 40) + "x%d"} {
		for _, perSite := range []int32{1, 3, 6} {
			for count := perSite; count <= 100; count += perSite {
				if !isCoprime(count, groupStep) {
					continue
				}
				taken := map[int64]bool{}
				for n := range count / perSite {
					first := FirstTarget(fmt.Sprintf(name, n), perSite)
					for p := range perSite {
						taken[(first+int64(p))%int64(count)] = true
					}
				}
				if int32(len(taken)) != count {
					t.Errorf("%s: %d sites with %d partitions use %d partitions of the topic, want all %d", name, count/perSite, perSite, len(taken), count)
				}
			}
		}
	}
	for n := range 20 {
		if a, b := FirstTarget(fmt.Sprintf("plant-%02d", n), 3), FirstTarget(fmt.Sprintf("plant-%02d", n+1), 3); b != a+3 {
			t.Errorf("plant-%02d has %d, the next site %d, want a difference of 3", n, a, b)
		}
	}
}

func isCoprime(a, b int32) bool {
	for b != 0 {
		a, b = b, a%b
	}
	return a == 1
}

// Sites with unrelated names are distributed randomly over a topic.
func TestFirstTargetByName(t *testing.T) {
	names := strings.Fields(`aachen augsburg berlin bern bonn bremen chemnitz dresden erfurt essen frankfurt freiburg genf graz halle hamburg hannover
		jena kassel kiel leipzig linz luzern mainz mannheim nantes oslo paris porto prag riga rom sofia trier ulm utrecht vaduz warschau wien zug`)
	for _, count := range []int64{2, 3, 4, 6, 8, 10, 12, 16, 20, 24, 32, 48, 64} {
		sites := map[int64]int{}
		most := 0
		for _, name := range names {
			at := FirstTarget(name, 1) % count
			sites[at]++
			most = max(most, sites[at])
		}
		if fair := (len(names) + int(count) - 1) / int(count); most > 2*fair+2 {
			t.Errorf("%d of %d sites share one of %d partitions, want at most %d", most, len(names), count, 2*fair+2)
		}
	}
}

// If the topic has as many partitions as the stream, the partition numbers are preserved.
func TestFirstTargetWithEqualPartitionCount(t *testing.T) {
	for _, name := range []string{"", "default", "plant-7", strings.Repeat("x", 1<<10)} {
		for _, count := range []int32{1, 3, 8, MaxPartitions} {
			if first := FirstTarget(name, count); first < 0 || first%int64(count) != 0 {
				t.Errorf("%.10q, %d partitions: got %d, want a multiple of the number", name, count, first)
			}
		}
	}
}
