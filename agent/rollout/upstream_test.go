package rollout

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/operator"
	"cistern/bridge/downlink"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/transport/sitekey"
)

// remoteSite is a single-node site that receives change requests. Its gateway does not apply the documents.
type remoteSite struct {
	*SiteConfig
	t       *testing.T
	anna    *operator.Key
	siteKey sitekey.Key
	now     time.Time
	status  *api.Document
	audited []audit.Record
}

func newRemoteSite(t *testing.T) *remoteSite {
	anna, err := operator.Generate("anna")
	await.NoError(t, err)
	s := &remoteSite{t: t, anna: anna, siteKey: sitekey.Key{1}, now: time.Unix(1_800_000_000, 0), status: new(api.Document)}
	c := config.Default()
	c.Gateway.Name, c.Gateway.Site, c.Site.Operators, c.Site.KeyFile = "g", "plant-7", []string{anna.Public().String()}, filepath.Join(t.TempDir(), "key")
	await.NoError(t, s.siteKey.Save(c.Site.KeyFile))
	dir, err := siteconfig.Open(t.TempDir(), func(config.Config) error { return nil })
	await.NoError(t, err)
	g := Gateway{Config: &c, Live: func() *config.Config { return &c }, Site: singleNodeSite{}, Logger: slog.New(slog.DiscardHandler),
		Preview: s, Time: s, Audit: s, monitor: oneGateway(func() *api.Document { return s.status })}
	s.SiteConfig = OpenSiteConfig(g, dir, tableOpener(t))
	return s
}

func (*remoteSite) CheckNewTopics(context.Context, *config.Config) error { return nil }
func (*remoteSite) SideEffects(*config.Config) []string                  { return nil }
func (*remoteSite) RecentTopics(context.Context) map[string]string       { return nil }
func (s *remoteSite) ReliableTime() (time.Time, bool)                    { return s.now, true }
func (s *remoteSite) Add(r audit.Record)                                 { s.audited = append(s.audited, r) }

// request returns a request that sets one option, dated the given number of seconds from now.
func (s *remoteSite) request(seconds int64, key, value string) *siteconfig.ChangeRequest {
	o := &siteconfig.ChangeRequest{Change: configdata.Change{Site: "plant-7", Revision: s.now.Unix() + seconds, Timeout: time.Hour}}
	await.NoError(s.t, o.Set(key, value))
	return o
}

func (s *remoteSite) seal(o *siteconfig.ChangeRequest, by *operator.Key, k sitekey.Key) []byte {
	sealed, err := o.Seal(by, k)
	await.NoError(s.t, err)
	return sealed
}

// expect sends the site a request. want is a substring of the response or error.
func (s *remoteSite) expect(sealed []byte, want string) {
	s.t.Helper()
	response, err := s.Respond(await.Context(s.t), downlink.RequestPrefix+siteconfig.ChangeRequestTopic, sealed)
	if got := fmt.Sprint(string(response), err); !strings.Contains(got, want) {
		s.t.Fatalf("got %s, want %s", got, want)
	}
}

func (s *remoteSite) submit(o *siteconfig.ChangeRequest, want string) {
	s.t.Helper()
	s.expect(s.seal(o, s.anna, s.siteKey), want)
}

func (s *remoteSite) content() *configdata.Site {
	site, _ := s.site()
	return site
}

// decideAfter reports a phase for the proposed document, lets the site decide on it, and returns the state of
// the change.
func (s *remoteSite) decideAfter(phase configdata.Phase) string {
	s.t.Helper()
	ctx := await.Context(s.t)
	await.NoError(s.t, s.report(ctx, configdata.Report{Revision: s.content().Proposed.Revision, Phase: phase}))
	await.NoError(s.t, s.decide(ctx, s.content(), nil))
	state, _ := s.content().StateOf(s.content().Proposed.Revision)
	return state
}

func (s *remoteSite) commit(o *siteconfig.ChangeRequest) {
	s.t.Helper()
	s.submit(o, configdata.RollingOut)
	s.status.Downlink = &status.Downlink{Reading: true}
	if got := s.decideAfter(configdata.Running); got != configdata.Committed {
		s.t.Fatalf("the change is %s", got)
	}
}

func TestForgedRequestsChangeNothing(t *testing.T) {
	t.Parallel()
	s := newRemoteSite(t)
	thief, err := operator.Generate("thief")
	await.NoError(t, err)
	o := s.request(0, "log.level", "warn")
	s.expect(s.seal(o, thief, s.siteKey), "not signed by an operator")
	s.expect(s.seal(o, s.anna, sitekey.Key{2}), "not encrypted with a key of this site")
	s.expect(nil, "not encrypted")
	elsewhere := s.request(0, "log.level", "warn")
	elsewhere.Site = "plant-9"
	s.submit(elsewhere, `signed for the site "plant-9"`)
	s.submit(s.request(2*24*3600, "log.level", "warn"), "signed in the future")
	s.submit(s.request(-91*24*3600, "log.level", "warn"), "send it again")
	operators := s.operators
	s.operators = nil
	s.submit(o, "it has no operators")
	s.operators = operators
	if p := s.content().Proposed; p != nil {
		t.Fatalf("got the proposal %+v", p)
	}
	s.submit(o, configdata.RollingOut)
}

func TestRepeatedRequestsChangeNothing(t *testing.T) {
	t.Parallel()
	s := newRemoteSite(t)
	kept, failed, rejected := s.request(1, "log.level", "warn"), s.request(2, "mqtt.session_expiry", "1d"), s.request(3, "log.colour", "red")
	s.commit(kept)
	s.submit(failed, configdata.RollingOut)
	s.submit(failed, configdata.RollingOut)
	s.decideAfter(configdata.Rejected)
	s.submit(failed, configdata.RolledBack)
	s.submit(rejected, "unknown option")
	s.submit(rejected, "unknown option")
	s.submit(s.request(3, "log.level", "error"), "it is an old request")
	s.commit(s.request(4, "log.level", "debug"))
	s.submit(kept, configdata.Committed)
	s.submit(failed, "it is an old request")
	if site := s.content(); site.Pending() != nil || site.Committed.Text != "[log]\nlevel = 'debug'\n" {
		t.Errorf("got %+v and %+v", site.Committed, site.Pending())
	}
}

func TestSiteCommitsOnlyHealthyChanges(t *testing.T) {
	t.Parallel()
	s := newRemoteSite(t)
	state := func(reading bool, drainState string) *api.Document {
		d := gatewayState(0, 0, drainState)
		d.Downlink = &status.Downlink{Reading: reading}
		return d
	}
	good := state(true, status.DrainIdle)
	s.status = good
	s.submit(s.request(0, "log.level", "warn"), configdata.RollingOut)
	if got := s.decideAfter(configdata.Starting); got != configdata.RollingOut {
		t.Errorf("before the gateway runs it, the change is %s", got)
	}
	for _, s.status = range []*api.Document{state(false, status.DrainIdle), state(true, status.DrainStopped)} {
		if got := s.decideAfter(configdata.Running); got != configdata.RollingOut {
			t.Errorf("with %+v the change is %s", s.status, got)
		}
	}
	s.status = good
	if got := s.decideAfter(configdata.Running); got != configdata.Committed {
		t.Errorf("the change is %s", got)
	}
	if got := s.audited; len(got) != 2 || !strings.HasPrefix(got[0].Who, "operator anna ") || got[1].Action != "config.commit" {
		t.Errorf("got the audit records %+v, want anna's change and its commit", got)
	}
}

func TestSecretsAreNotReadableAtTheUpstream(t *testing.T) {
	t.Parallel()
	s := newRemoteSite(t)
	file, secret := filepath.Join(t.TempDir(), "users"), []byte("press-7:secret\n")
	await.NoError(t, os.WriteFile(file, secret, 0o600))
	o := s.request(0, "mqtt.password_file", file)
	if sealed := s.seal(o, s.anna, s.siteKey); bytes.HasPrefix(sealed, []byte("\x1f\x8b\x08")) || bytes.Contains(sealed, secret) {
		t.Error("the request is not encrypted")
	}
	s.commit(o)
	s.commit(s.request(1, "log.level", "warn"))
	if got := s.content().Committed.Files["users"].Content; !bytes.Equal(got, secret) {
		t.Errorf("after another change the site has the file %q", got)
	}
}

// A stolen gateway has the site key, so it can read the operator's changes and write to the table.
func TestStolenGatewayCannotTamperWithChange(t *testing.T) {
	t.Parallel()
	s, ctx := newRemoteSite(t), await.Context(t)
	signed := func(revision int64, committed bool, text string) *configdata.Document {
		d := &configdata.Document{Site: s.gateway.Site.ID(), Revision: revision, Committed: committed, Timeout: time.Hour, Text: text}
		d.Sign(s.anna)
		return d
	}
	old, base := signed(1, true, ""), signed(2, true, "[mqtt]\nmax_keep_alive = '1h'\n")
	await.NoError(t, s.put(ctx, keyCommitted, base))
	s.commit(s.request(1, "mqtt.session_expiry", "1d"))
	committed := s.content().Committed

	o := s.request(2, "log.level", "warn")
	s.seal(o, s.anna, s.siteKey)
	derive := func(from *configdata.Document, change func(*configdata.Document)) *configdata.Document {
		d, err := o.Derive(s.gateway.Site.ID(), from)
		await.NoError(t, err)
		if change != nil {
			change(d)
		}
		return d
	}
	for name, d := range map[string]*configdata.Document{
		"no base":          derive(nil, nil),
		"an old base":      derive(old, nil),
		"a missing change": derive(base, nil),
		"a failed base":    derive(signed(committed.Revision, false, ""), nil),
		"another text":     derive(committed, func(d *configdata.Document) { d.Text = strings.Replace(d.Text, "warn", "info", 1) }),
		"another file":     derive(committed, func(d *configdata.Document) { d.Files["x"] = configdata.NewFile([]byte("x")) }),
		"a late revision":  derive(committed, func(d *configdata.Document) { d.Revision++ }),
		"no changes":       derive(committed, func(d *configdata.Document) { d.Derived.Changes = nil }),
		"another step": derive(committed, func(d *configdata.Document) {
			d.Text = strings.Replace(d.Text, "warn", "info", 1)
			d.Derived.Last().Steps = []configdata.Step{{Path: "log.level", Value: "info"}}
		}),
	} {
		for _, key := range []string{keyProposed, keyCommitted} {
			d.Committed = key == keyCommitted
			value, err := d.Pack()
			await.NoError(t, err)
			await.NoError(t, s.table.Put(ctx, key, value))
		}
		if site := s.content(); site.Pending() != nil || site.Committed.Revision != committed.Revision {
			t.Fatalf("%s: got %+v and %+v", name, site.Committed, site.Pending())
		}
	}

	whole := s.request(3, "log.level", "warn")
	await.NoError(t, whole.Replace("f", "log.level = 'error'"))
	s.commit(whole)
	if d := s.content().Committed; d.Text != "[log]\nlevel = 'error'\n" || len(d.Derived.Changes) != 1 {
		t.Errorf("after `config apply` the site has %+v", d)
	}
}

// promotedSite is singleNodeSite after a promotion.
type promotedSite struct{ singleNodeSite }

func (promotedSite) ID() string { return "a site-1" }

// A stolen standby that has promoted itself can apply an operator's old request again. A gateway that follows it
// neither runs the result nor admits clients, but accepts a later request.
func TestOldRequestAfterPromotion(t *testing.T) {
	t.Parallel()
	s := newRemoteSite(t)
	committed := func(seconds int64) *configdata.Document {
		o := s.request(seconds, "log.level", "warn")
		o.Sign(s.anna)
		d, err := o.Derive(s.gateway.Site.ID(), nil)
		await.NoError(t, err)
		d.Committed = true
		return d
	}
	await.NoError(t, s.dir.Commit(committed(0)))
	s.gateway.Site = promotedSite{}
	await.NoError(t, s.put(await.Context(t), keyCommitted, committed(-1)))
	site, _ := s.site()
	await.NoError(t, s.prepare(t.Context(), site, site.Committed))
	if err := s.checkAdmission(site); err == nil || !strings.Contains(err.Error(), "before the promotion") {
		t.Errorf("admission: got %v, want an error that names the promotion", err)
	}
	await.NoError(t, s.check(committed(1)))
}

func (*remoteSite) UnknownUsers(*config.Config) []string { return nil }
