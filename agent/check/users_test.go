package check

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/mqtt"
	"cistern/gossip/base/await"
)

func TestUnknownUsers(t *testing.T) {
	dir := t.TempDir()
	hash, err := users.Hash("secret", true)
	await.NoError(t, err)
	passwords, rules := filepath.Join(dir, "users"), filepath.Join(dir, "acl")
	await.NoError(t, os.WriteFile(passwords, []byte("press:"+hash+"\n#removed:zigbee2mqtt\n"), 0o600))
	const (
		unknown  = `acl:2: no user "pres" is known`
		misspelt = `you probably mean "press"`
	)
	optional := certs.Server{CAFile: "ca.pem", ClientCertificate: certs.Optional}
	for name, test := range map[string]struct {
		user           string
		listener       mqtt.Listener
		stored         []string
		isStoreHidden  bool
		noPasswordFile bool
		want           string
	}{
		"in the password file":          {user: "press"},
		"removed":                       {user: "zigbee2mqtt"},
		"stored":                        {user: "pres", stored: []string{"pres"}},
		"a bridge":                      {user: "cloud"},
		"unknown":                       {user: "pres", want: unknown},
		"unknown in a listener's ACL":   {user: "pres", listener: mqtt.Listener{ACLFile: rules}, want: unknown},
		"another case":                  {user: "Press", want: misspelt},
		"unreadable store":              {user: "pres", isStoreHidden: true},
		"another case, without store":   {user: "Press", isStoreHidden: true, want: misspelt},
		"no users":                      {user: "pres", noPasswordFile: true},
		"only stored users":             {user: "pres", noPasswordFile: true, stored: []string{"press"}, want: unknown},
		"maybe from a certificate":      {user: "pres", listener: mqtt.Listener{Server: optional}},
		"only from certificates":        {user: "Press", listener: mqtt.Listener{CAFile: "ca.pem"}},
		"claimed":                       {user: "Press", listener: mqtt.Listener{ACLFile: rules, Passwords: mqtt.IgnorePasswords}},
		"certificates that name no one": {user: "pres", listener: mqtt.Listener{CAFile: "ca.pem", CertificateUser: certs.NoUser}, want: unknown},
	} {
		await.NoError(t, os.WriteFile(rules, []byte("pattern write %u/#\nuser "+test.user+"\ntopic deny door\n"), 0o600))
		c := config.Default()
		c.MQTT.ACLFile = rules
		c.MQTT.Listeners = []mqtt.Listener{test.listener}
		c.Bridges = []config.Bridge{{Name: "cloud"}}
		if !test.noPasswordFile {
			c.MQTT.PasswordFile = passwords
		}
		got := strings.Join(unknownUsers(&c, func() ([]string, bool) { return test.stored, !test.isStoreHidden }), "\n")
		if !strings.Contains(got, test.want) || (test.want == "" && got != "") {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
