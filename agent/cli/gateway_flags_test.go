package cli

import (
	"os"
	"path/filepath"
	"testing"

	"cistern/gossip/base/await"
)

// The config got an error while the gateway runs: it names a missing file.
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

func TestSiteAddress(t *testing.T) {
	for given, want := range map[string]string{
		"10.0.0.11": "10.0.0.11:7611", "10.0.0.11:7000": "10.0.0.11:7000", "gateway-1": "gateway-1:7611",
		"fd00::11": "[fd00::11]:7611", "[fd00::11]": "[fd00::11]:7611", "[fd00::11]:7000": "[fd00::11]:7000",
	} {
		if got, err := siteAddress(given); err != nil || got != want {
			t.Errorf("%s: got %s, %v, want %s", given, got, err, want)
		}
	}
	for _, bad := range []string{":7611", "a:", "http://a", "a b", "a:1/x"} {
		if got, err := siteAddress(bad); err == nil {
			t.Errorf("%q: got %s, want an error", bad, got)
		}
	}
}

// The config in the current directory has moved the socket of the gateway whose data directory is "a".
func TestFindSocketOfData(t *testing.T) {
	t.Chdir(newHost(t).dir)
	await.NoError(t, os.WriteFile("cistern.toml", []byte("status.socket = 'moved.sock'\n"), 0o600))
	server := newFakeGateway(t, `{"gateway": {"data": "a"}}`).server(t, "a")
	server.Socket = "moved.sock"
	serve(t, server)
	await.NoError(t, os.Mkdir("b", 0o700))
	for data, want := range map[string]string{"a": "moved.sock", "b": "cistern.sock"} {
		f := gatewayFlags{data: data}
		if got, err := f.findSocket(); err != nil || filepath.Base(got) != want {
			t.Errorf("--data %s: got %s, %v, want %s", data, got, err, want)
		}
	}
}
