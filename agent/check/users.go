package check

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"cistern/agent/access"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/segstore"
	"cistern/segstore/table"
)

// maxUnknownUsers limits the warnings about one config, whose ACL may have a section for each of 200 devices.
const maxUnknownUsers = 5

// unknownUsers returns warnings for the sections in the ACLs of c that match no user. known need not list those in the
// password file of c.
func unknownUsers(c *config.Config, known access.KnownUsers) (warnings []string) {
	acls, _ := access.OpenACLs(&c.MQTT) // validate reports the error
	all := access.UnknownUsers(c, acls, func() ([]string, bool) {
		names, isComplete := known()
		if c.MQTT.PasswordFile == "" {
			return names, isComplete
		}
		file, err := users.Open(c.MQTT.PasswordFile)
		if err != nil {
			return names, false
		}
		for name := range file.Hashes() {
			names = append(names, name)
		}
		return names, isComplete
	})
	for i, u := range all {
		if i == maxUnknownUsers {
			return append(warnings, fmt.Sprintf("the ACL has more unknown users, %d in all", len(all)))
		}
		warnings = append(warnings, u.String())
	}
	return warnings
}

// storedUsers reads the users in the data directory of c, whose gateway may be running. If there is none, as for a new
// gateway, the password file has all users.
func storedUsers(c *config.Config) (names []string, isComplete bool) {
	if _, err := os.ReadDir(c.Gateway.Data); err != nil {
		return nil, errors.Is(err, fs.ErrNotExist)
	}
	if !segstore.Exists(c.Gateway.Data) {
		return nil, true
	}
	store, _, err := segstore.OpenDryRun(datadir.StoreConfig(c, discard))
	if err != nil {
		return nil, false
	}
	defer store.Close()
	for name := range table.New(table.Config{Name: userlist.Table, Store: store}).Range("") {
		names = append(names, name)
	}
	return names, true
}

// UnknownUsers returns warnings for the sections in the ACLs of next that match no user. The files of next must exist.
func (p *Preview) UnknownUsers(next *config.Config) []string { return unknownUsers(next, p.Users) }
