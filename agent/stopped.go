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

// withStore calls do for a stopped gateway, with an open store.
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

// StoppedGateway is the data folder of a stopped gateway.
type StoppedGateway struct {
	export.Source
	io.Closer
}

// ErrOfSite is the error for gateways with a site. Only the site knows which records are confirmed.
var ErrOfSite = errors.New("this data folder belongs to a gateway of a site")

// OpenStopped opens the data folder of a stopped gateway. After a power cut it recovers the journal.
func OpenStopped(c config.Config) (*StoppedGateway, error) {
	if _, err := segstore.Inspect(c.Gateway.Data); err != nil { // segstore.Open would make a new journal
		return nil, err
	}
	a := New(c, "", slog.New(slog.DiscardHandler))
	var err error
	if a.store, err = segstore.Open(a.storeConfig()); err != nil {
		return nil, err
	}
	if hasSite, err := a.dataDir().HasSite(); err != nil || hasSite {
		return nil, errors.Join(cmp.Or(err, ErrOfSite), a.store.Close())
	}
	err = a.openBootTimes()
	return &StoppedGateway{a.newUpstream(), a.store}, err
}
