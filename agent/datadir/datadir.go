// Package datadir knows a gateway's data directory: whether its disk is suitable, how its journal is opened, and what
// has to be saved when its logs change their site. All of it also works while the gateway is stopped.
package datadir

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"

	"cistern/agent/bridges"
	"cistern/agent/config"
	"cistern/agent/health"
	"cistern/agent/site"
	"cistern/agent/streams"
	"cistern/agent/uplink"
	"cistern/bridge/auth/users"
	"cistern/firmware/board"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore"
	"cistern/segstore/vfs"
)

// StoreConfig returns the config of the journal.
func StoreConfig(c *config.Config, log *slog.Logger) segstore.Config {
	return segstore.Config{Dir: c.Gateway.Data, MaxBytes: c.Storage.MaxBytes, SegmentBytes: c.Internal.SegmentBytes, FS: vfs.OS, Logger: log}
}

// InstanceID returns an ID for this data directory on this host. Cloned disks have the same store ID, so
// the ID also covers the hardware and the directory's path.
func InstanceID(data string, store *segstore.Store) string {
	dir, _ := filepath.Abs(data) // "" without a working directory
	return health.ShortID(fmt.Sprintf("%x %s %s", store.ID(), board.HardwareID("/"), dir))
}

// ForSite returns package site's view of the directory.
func ForSite(c *config.Config, store *segstore.Store, log *slog.Logger) *site.Dir {
	return &site.Dir{
		Config: c,
		Store:  store,
		Logger: log,
		SaveTables: func() error {
			bridges.ReportOrphaned(c.Bridges, store, log)
			return errors.Join(streams.SaveRetained(store, c.Gateway.Data, log), users.CarryOver(store, c.Gateway.Data))
		},
		SaveSignedUsers: func() error {
			return users.CarrySigned(store, c.Gateway.Data, c.Site.OperatorKeys(), c.Gateway.Site)
		},
		SaveCursors: func(before, image *metadata.Image) error {
			return uplink.SaveCursors(store, c.Gateway.Name, before, image)
		},
	}
}

// whileStopped opens a stopped gateway's store and calls do.
func whileStopped(c config.Config, do func(*site.Dir) error) error {
	c.Gateway.Name = Name(&c.Gateway)
	log := slog.New(slog.DiscardHandler)
	store, err := segstore.Open(StoreConfig(&c, log))
	if err != nil {
		return err
	}
	return errors.Join(do(ForSite(&c, store, log)), store.Close())
}

// ForgetSite is site.Dir.Forget for a stopped gateway.
func ForgetSite(c config.Config) error { return whileStopped(c, (*site.Dir).Forget) }

// RecoverSite is site.Dir.Recover for a stopped gateway.
func RecoverSite(c config.Config, self quorum.Server) (r quorum.Report, err error) {
	err = whileStopped(c, func(d *site.Dir) error {
		r, err = d.Recover(self)
		return err
	})
	return r, err
}
