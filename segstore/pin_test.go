package segstore

import (
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

func TestPinHoldsBackRetention(t *testing.T) {
	s := openStore(t, Config{Dir: t.TempDir()})
	defer s.Close()
	stream := testStream("local", 1)
	stream.SiteOnly = true
	await.NoError(t, s.PutStream(stream))
	g := s.Log(metadata.PartitionID{Stream: stream.Name})
	for range 3 {
		mustAppend(t, g, "value")
	}
	if got := g.Released(); got != 3 {
		t.Fatalf("without a pin, records are released up to offset %d, want 3", got)
	}
	for _, c := range []struct{ pin, released int64 }{{1, 1}, {2, 2}, {9, 3}} {
		g.Pin(c.pin)
		if got := g.Released(); got != c.released {
			t.Errorf("with a pin at offset %d, records are released up to offset %d, want %d", c.pin, got, c.released)
		}
	}
}
