package load

import (
	"encoding/json"
	"testing"
)

func TestRecordsAreDistinctJSONOfGivenSize(t *testing.T) {
	for _, size := range []int{128, 256, 1024} {
		seen := make(map[string]bool)
		for _, r := range Records(3, 50, size) {
			if len(r) != size || !json.Valid(r) {
				t.Fatalf("got %d bytes, want %d bytes of valid JSON: %s", len(r), size, r)
			}
			if seen[string(r)] {
				t.Fatalf("got the same record twice: %s", r)
			}
			seen[string(r)] = true
		}
	}
}
