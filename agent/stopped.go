package agent

import (
	"errors"
	"log/slog"

	"cistern/agent/config"
	"cistern/gossip/quorum"
	"cistern/segstore"
)

// withStore opens a stopped gateway's store and calls do.
func withStore(c config.Config, do func(a *Agent) error) (err error) {
	a := New(c, "", slog.New(slog.DiscardHandler))
	if a.store, err = segstore.Open(a.storeConfig()); err != nil {
		return err
	}
	return errors.Join(do(a), a.store.Close())
}

// ForgetSite is site.Dir.Forget for a stopped gateway.
func ForgetSite(c config.Config) error {
	return withStore(c, func(a *Agent) error { return a.dataDir().Forget() })
}

// RecoverSite is site.Dir.Recover for a stopped gateway.
func RecoverSite(c config.Config, self quorum.Server) (r quorum.Report, err error) {
	err = withStore(c, func(a *Agent) error {
		r, err = a.dataDir().Recover(self)
		return err
	})
	return r, err
}
