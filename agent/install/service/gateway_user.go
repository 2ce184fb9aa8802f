package service

import (
	"cmp"
	"path/filepath"

	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/sys"
)

// ForConfig returns the packaged service if file is in its config directory, and nil otherwise.
func ForConfig(file string) *Service {
	s, err := Find()
	if err != nil || file == "" || !sys.SameFile(s.Dir, filepath.Dir(file)) {
		return nil
	}
	return s
}

// GatewayUser returns the user that root should act as when accessing a gateway's files, or nil. c is the
// configuration in file, and data, if set, overrides its data directory. A user who can modify the
// configuration takes precedence, since that user chooses the data directory.
func GatewayUser(file, data string, c *config.Config) *privdrop.User {
	if s := ForConfig(file); s != nil && data == "" {
		return s.Owner()
	}
	if file != "" {
		if u := privdrop.FindService(file); u != nil {
			return u
		}
	}
	if dir := cmp.Or(data, c.Gateway.Data); dir != "" {
		return privdrop.Find(dir)
	}
	return nil
}
