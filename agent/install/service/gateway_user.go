package service

import (
	"cmp"
	"path/filepath"

	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/sys"
)

// ForConfig returns the package's service if a configuration is in its folder, or nil.
func ForConfig(file string) *Service {
	s, err := Find()
	if err != nil || file == "" || !sys.SameFile(s.Dir, filepath.Dir(file)) {
		return nil
	}
	return s
}

// GatewayUser returns the user as whom root uses a gateway's files, or nil. file has the configuration c; data, if set, overrides its data directory.
// A user who can change the configuration goes first, since that user chooses the data directory.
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
