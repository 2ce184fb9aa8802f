package cli

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// fakeSettings is a site of one gateway that runs each document at once. It is cut off from the others while it is asked to
// confirm one: the answer is an error, and the order is lost or carried out later.
type fakeSettings struct {
	site      siteconfig.Site
	isLost    bool
	confirmed *siteconfig.Document // carried out before the cancellation
}

func (f *fakeSettings) Settings(context.Context) (*siteconfig.Site, error) { return &f.site, nil }

func (f *fakeSettings) Propose(_ context.Context, p api.Proposal) error {
	d := p.Document
	f.site.Proposed = &d
	f.site.Reports = map[string]siteconfig.Report{"a": {Revision: d.Revision, Phase: siteconfig.Running}}
	return nil
}

func (f *fakeSettings) Confirm(_ context.Context, d siteconfig.Document) error {
	if !f.isLost {
		f.confirmed = &d
	}
	return errors.New("the change is not confirmed yet, and may still be made")
}

func (f *fakeSettings) Cancel(_ context.Context, c siteconfig.Cancellation) error {
	f.site.Confirmed = f.confirmed
	if f.site.Confirmed != nil {
		return errors.New("not on trial")
	}
	f.site.Cancelled = c
	return nil
}

// A command whose confirmation had no answer reports whether the change is in effect.
func TestLostConfirmation(t *testing.T) {
	for _, isLost := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			site := &fakeSettings{site: siteconfig.Site{Alive: []string{"a"}}, isLost: isLost}
			l := porttest.NewPipe()
			server := &api.Server{Remote: l, AdmitOperator: admitAll}
			api.GetSettings.Handle(server, site.Settings)
			api.ProposeSettings.Handle(server, site.Propose)
			api.CheckRollout.Handle(server, func(context.Context) (api.RolloutHealth, error) { return api.RolloutHealth{}, nil })
			api.ConfirmSettings.Handle(server, site.Confirm)
			api.CancelSettings.Handle(server, site.Cancel)
			serve(t, server)
			var out strings.Builder
			trial := &settingsTrial{client: api.NewRemoteClient("a", l.Dial), document: &siteconfig.Document{Revision: 1, Trial: siteconfig.TrialDefault},
				progress: &progress{out: &out, meter: io.Discard}, printed: map[string]string{}}
			err := trial.run(t.Context())
			if isInEffect := strings.Contains(out.String(), "revision 1 is in effect"); isInEffect == isLost || (err != nil) != isLost {
				t.Errorf("lost %v: got %v, and the output\n%s", isLost, err, out.String())
			}
		})
	}
}

// TestConfirmForeign: a stolen gateway may return invented settings, which the operator would sign with the next change.
func TestConfirmForeign(t *testing.T) {
	own, err := operator.Generate("anna")
	await.NoError(t, err)
	other, err := operator.Generate("ben")
	await.NoError(t, err)
	if err := confirmForeign(&cobra.Command{}, new(siteconfig.Document), own); err != nil {
		t.Errorf("no settings yet: %v", err)
	}
	for name, test := range map[string]struct {
		signer, key *operator.Key
		revision    int64
		answer      string
		wantAsk     bool
		wantErr     bool
	}{
		"own settings":           {own, own, 3, "", false, false},
		"revision 0":             {nil, own, 0, "no\n", true, true},
		"operator without a key": {nil, nil, 3, "", false, false},
		"other operator":         {other, own, 3, "sign\n", true, false},
		"other operator, no":     {other, own, 3, "\n", true, true},
		"no signature":           {nil, own, 3, "no\n", true, true},
	} {
		d := &siteconfig.Document{Revision: test.revision, Text: "[uplink.kafka]\nbrokers = ['thief\x1b[2K']\n",
			Files: map[string]siteconfig.File{"users": siteconfig.NewFile([]byte("evil"))}}
		if test.signer != nil {
			d.Sign(test.signer)
		}
		var out bytes.Buffer
		c := &cobra.Command{}
		c.SetContext(t.Context())
		c.SetIn(strings.NewReader(test.answer))
		c.SetErr(&out)
		if err := confirmForeign(c, d, test.key); (err != nil) != test.wantErr {
			t.Errorf("%s: got error %v, want one: %t", name, err, test.wantErr)
		}
		isShown := strings.Contains(out.String(), `brokers = ['thief\x1b[2K']`) && strings.Contains(out.String(), "file users, SHA-256 ")
		if isShown != test.wantAsk || strings.Contains(out.String(), "\x1b") {
			t.Errorf("%s: got output %q", name, out.String())
		}
	}
}

func admitAll(tls.ConnectionState) (operator.PublicKey, error) { return operator.PublicKey{}, nil }
