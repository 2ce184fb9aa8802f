package agent

import (
	"cmp"
	"errors"
	"io"
	"log/slog"

	"cistern/agent/config"
	"cistern/bridge/export"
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

// StoppedGateway gives access to the data directory of a stopped gateway.
type StoppedGateway struct {
	export.Source
	io.Closer
}

// ErrSiteMember is returned for a gateway that is a member of a site, because only the site knows which records
// were acknowledged.
var ErrSiteMember = errors.New("this data directory belongs to a member of a site")

// OpenStopped opens the data directory of a stopped gateway, recovering the journal if it was not closed
// cleanly.
func OpenStopped(c config.Config) (*StoppedGateway, error) {
	if _, err := segstore.Inspect(c.Gateway.Data); err != nil { // segstore.Open would create a new journal
		return nil, err
	}
	a := New(c, "", slog.New(slog.DiscardHandler))
	var err error
	if a.store, err = segstore.Open(a.storeConfig()); err != nil {
		return nil, err
	}
	if hasSite, err := a.dataDir().HasSite(); err != nil || hasSite {
		return nil, errors.Join(cmp.Or(err, ErrSiteMember), a.store.Close())
	}
	err = a.openBootTimes()
	return &StoppedGateway{a.newUpstream(), a.store}, err
}
