package listen

import (
	"net/netip"
	"testing"
)

func TestKernelHost(t *testing.T) {
	for address, want := range map[string]string{
		"127.0.0.1":        "0100007F",
		"::ffff:127.0.0.1": "0100007F",
		"::1":              "00000000000000000000000001000000",
	} {
		if got := kernelHost(netip.MustParseAddr(address)); got != want {
			t.Errorf("%s: got %s, want %s", address, got, want)
		}
	}
}
