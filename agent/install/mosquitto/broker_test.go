package mosquitto

import (
	"bufio"
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

func writeFile(t *testing.T, path, text string) string {
	t.Helper()
	await.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// checkTruncated checks that reading a truncated database, or one with an unknown version, fails.
func checkTruncated(t *testing.T, path string) {
	whole, _ := os.ReadFile(path)
	newer := slices.Clone(whole)
	newer[len(databaseMagic)+7] = maxVersion + 1
	for _, content := range [][]byte{whole[:len(whole)-1], whole[:10], newer} {
		if _, err := readDatabase(bufio.NewReader(bytes.NewReader(content)), time.Now()); err == nil {
			t.Errorf("no error for an invalid database of %d bytes", len(content))
		}
	}
}

func TestSaveStoppedBroker(t *testing.T) {
	dir := t.TempDir()
	for lines, isError := range map[string]bool{
		"": false, "persistence true\npersistence_location " + dir: false,
		"persistence true\npersistence_location /in/a/container": true,
		"persistence true\npersistence_file " + dir + "/m.conf":  true,
	} {
		b := Broker{File: writeFile(t, filepath.Join(dir, "m.conf"), lines)}
		if d, err := b.Save(t.Context()); d != nil || (err != nil) != isError {
			t.Errorf("%q: got %v, %v", lines, d, err)
		}
	}
}

func TestOverlaps(t *testing.T) {
	theirs := Addresses(writeFile(t, filepath.Join(t.TempDir(), "m.conf"), "listener 1 # all\nlistener 2 localhost\nlistener 0 /socket\n"))
	for address, want := range map[string]bool{"10.0.0.1:1": true, "[::]:2": true, ":2": true, "127.0.0.1:2": true, "10.0.0.1:2": false, ":1883": false} {
		if got := Overlaps(theirs, address); got != want {
			t.Errorf("%s and %q: got %t", address, theirs, got)
		}
	}
}
