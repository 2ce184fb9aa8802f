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

// ForgetSite has a stopped gateway leave its site. The logs still belong to that site until the gateway joins another
// one.
func ForgetSite(c config.Config) error {
	return withStore(c, func(a *Agent) error {
		o, err := loadOwner(a.store.State())
		if err != nil {
			return err
		}
		if o.IsSite {
			a.saveLastCursors(&o)
		}
		return errors.Join(forgetSiteMemory(c.Gateway.Data), quorum.Forget(a.quorumDir()))
	})
}

// RecoverSite makes a stopped gateway the only voter of its site.
func RecoverSite(c config.Config, self quorum.Server) (r quorum.Report, err error) {
	err = withStore(c, func(a *Agent) error {
		o, err := loadOwner(a.store.State())
		if err != nil {
			return err
		}
		if o.IsSite { // the next start finds the site's new id in the quorum's file
			o.Site = ""
			err = o.save(a.store.State())
		}
		if err == nil {
			r, err = quorum.Recover(a.quorumDir(), self)
		}
		return err
	})
	return r, err
}
