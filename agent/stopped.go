package agent

import (
	"errors"
	"log/slog"

	"cistern/agent/config"
	"cistern/gossip/quorum"
	"cistern/segstore"
)

// withStore calls do for a stopped gateway, with an open store.
func withStore(c config.Config, do func(a *Agent) error) (err error) {
	a := New(c, "", slog.New(slog.DiscardHandler))
	if a.store, err = segstore.Open(a.storeConfig()); err != nil {
		return err
	}
	return errors.Join(do(a), a.store.Close())
}

// ForgetSite is site.Folder.Forget for a stopped gateway.
func ForgetSite(c config.Config) error {
	return withStore(c, func(a *Agent) error { return a.dataFolder().Forget() })
}

// RecoverSite is site.Folder.Recover for a stopped gateway.
func RecoverSite(c config.Config, self quorum.Server) (r quorum.Report, err error) {
	err = withStore(c, func(a *Agent) error {
		r, err = a.dataFolder().Recover(self)
		return err
	})
	return r, err
}
