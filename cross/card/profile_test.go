package main

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

// A gateway's own profile may have its private key, so no other card gets it.
func TestProfileOfOneGateway(t *testing.T) {
	w := newWorkstation(t)
	first := flash(t, "#cloud-config\nhostname: pi-1\n")
	w.run("pi-1", true, first, kafka)
	writeFiles(t, w.site, map[string]string{
		"modem.nmconnection":         "for all",
		"pi-1.nmconnection":          "also for all",
		"gateways/pi-1.nmconnection": "key 1",
		"gateways/pi-2.nmconnection": "key 2", // before its card is made
	})
	for name, key := range map[string]string{"pi-1": "key 1", "pi-2": "key 2", "pi-3": ""} {
		drive := first
		if name != "pi-1" {
			drive = flash(t, "#cloud-config\nhostname: "+name+"\n")
		}
		w.run(name, drive == first, drive)
		want := map[string]string{"cistern/site/modem.nmconnection": "for all", "cistern/site/pi-1.nmconnection": "also for all"}
		if key != "" {
			want["cistern/site/cistern-gateway.nmconnection"] = key
		}
		got := readFiles(t, drive)
		maps.DeleteFunc(got, func(file, _ string) bool { return !strings.HasSuffix(file, ".nmconnection") })
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("the profiles of %s (-want +got):\n%s", name, diff)
		}
	}

	// Without its tunnel, the gateway would be out of reach.
	profile := filepath.Join(w.site, "gateways/pi-1.nmconnection")
	await.NoError(t, os.Remove(profile))
	await.NoError(t, os.Symlink("missing", profile))
	if _, err := w.try(first); err == nil || !strings.Contains(err.Error(), profile) {
		t.Errorf("with a profile that can't be read: got %v, want an error that names it", err)
	}
}
