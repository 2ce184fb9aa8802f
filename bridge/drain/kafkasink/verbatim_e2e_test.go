//go:build e2e

package kafkasink

import (
	"os/exec"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// TestKcat reads the drained records with kcat, which shares no code with Cistern.
func TestKcat(t *testing.T) {
	t.Parallel()
	kcat, err := exec.LookPath("kcat")
	if err != nil {
		t.Skip("kcat is not installed")
	}
	c := tcpUpstream(t)
	log := inAllCodecs(t)
	stream := log.ID.Stream
	c.create(stream, 1)
	c.drain(setup{}, log)
	out, err := exec.CommandContext(await.Context(t), kcat, "-C", "-b", c.seeds[0], "-t", stream, "-p", "0", "-o", "beginning",
		"-e", "-q", "-X", "check.crcs=true", "-X", "isolation.level=read_uncommitted", "-f", "%k %s\n").Output()
	if err != nil {
		t.Fatalf("kcat: %v", err)
	}
	var want strings.Builder
	for _, value := range log.Values() {
		want.WriteString(stream + " " + value + "\n")
	}
	if string(out) != want.String() {
		t.Errorf("kcat read %d bytes, want %d:\n%.300s", len(out), want.Len(), out)
	}
}
