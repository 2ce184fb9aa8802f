package cli

import (
	"os"
	"path/filepath"
	"testing"

	"cistern/gossip/base/await"
)

// The configuration got an error while the gateway runs: it names a missing file.
func TestFindSocketDespiteConfigError(t *testing.T) {
	dir := t.TempDir()
	file, socket := filepath.Join(dir, "cistern.toml"), filepath.Join(dir, "cistern.sock")
	await.NoError(t, os.WriteFile(file, []byte("gateway.data = '.'\nmqtt.password_file = 'gone'\n"), 0o600))
	p := gatewayFlags{config: file}
	if got, err := p.findSocket(); err == nil {
		t.Errorf("without a gateway: got %s, want an error", got)
	}
	await.NoError(t, os.WriteFile(socket, nil, 0o600))
	if got, err := p.findSocket(); err != nil || got != socket {
		t.Errorf("got %s, %v, want %s", got, err, socket)
	}
}
