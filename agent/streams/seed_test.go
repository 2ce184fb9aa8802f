package streams

import (
	"errors"
	"path/filepath"
	"testing"

	"cistern/bridge/mqtt/packet"
)

// A Mosquitto broker is replaced while the gateway's own retained messages are still waiting to be imported
// into its site.
func TestSeedKeepsTheGatewaysOwnMessages(t *testing.T) {
	data := t.TempDir()
	own := &Seed{Own: map[string][]byte{"valve": []byte("open")}}
	imported, err := NewSeed([]packet.Publish{{Topic: []byte("press"), Payload: []byte("stop")}})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(own.Write(data), imported.Write(data)); err != nil {
		t.Fatal(err)
	}
	got, err := readSeed(filepath.Join(data, SeedFile))
	if err != nil {
		t.Fatal(err)
	}
	if string(got.Own["valve"]) != "open" || len(got.messages()) != 1 {
		t.Errorf("got %+v, want both messages", got)
	}
}
