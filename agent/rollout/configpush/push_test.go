package configpush

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// fakeSiteConfig is a one-gateway site that runs every document immediately. It loses its connection to the
// others when asked to commit: it responds with an error, and the request is either lost or executed later.
type fakeSiteConfig struct {
	site      configdata.Site
	lost      bool
	committed *configdata.Document // takes effect before the cancellation
}

func (f *fakeSiteConfig) Get(context.Context) (*configdata.Site, error) { return &f.site, nil }

func (f *fakeSiteConfig) Propose(_ context.Context, p api.Proposal) error {
	d := p.Document
	f.site.Proposed = &d
	f.site.Reports = map[string]configdata.Report{"a": {Revision: d.Revision, Phase: configdata.Running}}
	return nil
}

func (f *fakeSiteConfig) Commit(_ context.Context, d configdata.Document) error {
	if !f.lost {
		f.committed = &d
	}
	return errors.New("the change is not acknowledged yet, but may still be made")
}

func (f *fakeSiteConfig) Cancel(_ context.Context, c configdata.Cancellation) error {
	f.site.Committed = f.committed
	if f.site.Committed != nil {
		return errors.New("not being rolled out")
	}
	f.site.Canceled = c
	return nil
}

// If the commit gets no response, the command still reports whether the change is in effect.
func TestLostCommitResponse(t *testing.T) {
	for _, lost := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			site := &fakeSiteConfig{site: configdata.Site{Alive: []string{"a"}}, lost: lost}
			l := porttest.NewPipe()
			server := &admin.Server{Remote: l, AdmitOperator: admitAll}
			api.GetSiteConfig.Handle(server, site.Get)
			api.ProposeSiteConfig.Handle(server, site.Propose)
			api.CheckRollout.Handle(server, func(context.Context) (api.RolloutHealth, error) { return api.RolloutHealth{}, nil })
			api.CommitSiteConfig.Handle(server, site.Commit)
			api.CancelSiteConfig.Handle(server, site.Cancel)
			serve(t, server)
			var out strings.Builder
			p := &push{client: api.NewRemoteClient("a", l.Dial), document: &configdata.Document{Revision: 1, Timeout: configdata.DefaultTimeout},
				logf: func(format string, args ...any) { fmt.Fprintf(&out, format+"\n", args...) }, printed: map[string]string{}}
			err := p.run(t.Context())
			if isInEffect := strings.Contains(out.String(), "revision 1 is in effect"); isInEffect == lost || (err != nil) != lost {
				t.Errorf("lost %v: got %v, and the output\n%s", lost, err, out.String())
			}
		})
	}
}

func admitAll(tls.ConnectionState) (operator.PublicKey, error) { return operator.PublicKey{}, nil }

// serve runs a fake gateway's server until the test ends.
func serve(t *testing.T, server *admin.Server) {
	await.NoError(t, server.Listen())
	ended := make(chan error, 1)
	go func() { ended <- server.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}
