package config

import (
	"testing"

	"cistern/bridge/mqtt"
)

// A reload must never give a listener an ACL that was written for another one, or for other options.
func TestWithLiveMatchesListeners(t *testing.T) {
	with := func(aclFile string, listeners ...mqtt.Listener) *Config {
		c := Default()
		c.MQTT.ACLFile, c.MQTT.Listeners = aclFile, listeners
		return &c
	}
	running := with("server", mqtt.Listener{Address: ":1", ACLFile: "old", Passwords: mqtt.IgnorePasswords})
	same := mqtt.Listener{Address: ":1", ACLFile: "new", Passwords: mqtt.IgnorePasswords}
	verifying := mqtt.Listener{Address: ":1", ACLFile: "new"}
	for name, test := range map[string]struct {
		next *Config
		want [2]string
	}{
		"only the files":                {with("other", same), [2]string{"other", "new"}},
		"a removal":                     {with("", same), [2]string{"", "new"}},
		"another listener comes first":  {with("server", mqtt.Listener{Address: ":2", ACLFile: "wide"}, same), [2]string{"server", "new"}},
		"another option too":            {with("other", verifying), [2]string{"other", "old"}},
		"a removal, and another option": {with("", verifying), [2]string{"server", "old"}},
	} {
		live := running.WithLive(test.next)
		if got := [2]string{live.MQTT.ACLFile, live.MQTT.Listeners[0].ACLFile}; got != test.want {
			t.Errorf("%s: got the files %q, want %q", name, got, test.want)
		}
	}
	if got := running.MQTT.Listeners[0].ACLFile; got != "old" {
		t.Errorf("the running config has changed to %q", got)
	}
}
