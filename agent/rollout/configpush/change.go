// Package configpush drives a change of the site config from the operator's side. Package rollout is the
// gateway's side.
//
// With a connection to a gateway, a [Change] validates the new config, proposes it, waits until all gateways run it and
// pass the health check, and commits it. After a failure it rolls the change back.
//
// Without one, package dispatch sends the change through Kafka. The site then commits or rolls back automatically.
package configpush

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/aymanbagabas/go-udiff"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/operator"
)

// Logf reports one step of a rollout, as a line without a trailing newline.
type Logf func(format string, args ...any)

// Options control a rollout.
type Options struct {
	Key     *operator.Key // signs the site config; nil if the operator has none
	Timeout time.Duration // the gateways roll back unless the change is committed within this time
	Force   bool          // commit without the health check
	Label   string        // see configdata.Outcome
}

// Change is a change to the site config. Call [Begin], edit Draft, and then call Prepare and RollOut.
type Change struct {
	Options
	Client *api.Client
	Site   *configdata.Site
	Layers config.Layers // the gateway's layers, with the committed site config
	Draft  *siteconfig.Draft

	Replaces    bool                 // Draft does not build on the current site config
	File, Text  string               // the source of the edits, for positions in errors; "" if there is none
	Next        *configdata.Document // set by Prepare; nil if nothing changes
	SideEffects []string             // set by Prepare; see api.Validation
}

// Begin reads the current config from a gateway.
func Begin(ctx context.Context, client *api.Client, o Options) (ch *Change, err error) {
	ch = &Change{Options: o, Client: client}
	if ch.Site, err = api.GetSiteConfig.Send(ctx, client); err != nil {
		return nil, err
	}
	if ch.Layers, err = Layers(ctx, client); err != nil {
		return nil, err
	}
	ch.Layers.Site = ch.Committed().Text
	ch.Draft, err = siteconfig.Edit(ch.Committed())
	return ch, err
}

// Committed returns the site config that is in effect. It is never nil.
func (ch *Change) Committed() *configdata.Document {
	return cmp.Or(ch.Site.Committed, ch.Site.Inherited, new(configdata.Document))
}

// NeedsReview reports whether d has options that key has not signed. A change signs the whole site config, so
// the operator should read it first: a stolen gateway may have returned a forged one.
func NeedsReview(d *configdata.Document, key *operator.Key) bool {
	if key == nil || d.HasSameContent(new(configdata.Document)) {
		return false
	}
	return siteconfig.Verify(d, operator.PublicKeys{key.Public()}) != nil
}

// LacksSignature reports whether the site config in effect is not signed for this site with the operator's key.
// Prepare then counts signing it as a change.
func (ch *Change) LacksSignature() bool {
	if ch.Site.Inherited != nil || ch.Site.LacksInherited {
		return true
	}
	d := ch.Site.Committed
	return d != nil && ch.Key != nil && siteconfig.Verify(d, operator.PublicKeys{ch.Key.Public()}) != nil
}

// Prepare has the gateway validate the draft and sets ch.Next. It changes nothing on the site. It returns
// [configdata.Errors] if the draft is invalid.
func (ch *Change) Prepare(ctx context.Context) error {
	if ch.Site.LacksInherited && !ch.Replaces {
		return configdata.ErrLacksInherited
	}
	revision := ch.Site.NextRevision()
	if err := operator.CheckRevision(uint64(revision), time.Now()); err != nil {
		return err
	}
	next, err := ch.Draft.Document(ch.Site.ID, revision, ch.Timeout)
	if errs, ok := errors.AsType[configdata.Errors](err); ok {
		return ch.invalid(next, errs)
	}
	if err != nil {
		return err
	}
	if next.HasSameContent(ch.Committed()) && !ch.LacksSignature() {
		return nil
	}
	v, err := api.ValidateSiteConfig.Send(ctx, ch.Client, *next)
	if err != nil {
		return err
	}
	if errs := slices.DeleteFunc(v.Errors, func(e *configdata.Error) bool { return e == nil }); len(errs) > 0 {
		return ch.invalid(next, errs)
	}
	ch.Next = next
	ch.SideEffects = v.SideEffects
	return nil
}

// invalid returns the errors in the document next, with their positions in the text that the operator wrote.
func (ch *Change) invalid(next *configdata.Document, errs configdata.Errors) error {
	after := ch.Layers
	after.Site = next.Text
	after.Locate(errs, ch.File, []byte(ch.Text))
	return errs
}

// RollOut rolls ch.Next out to all gateways, and commits it or rolls it back. After a failure, a
// [*fault.Hinted] describes the state of the site.
func (ch *Change) RollOut(ctx context.Context, logf Logf) error {
	p := &push{client: ch.Client, key: ch.Key, document: ch.Next, force: ch.Force, label: ch.Label, logf: logf, printed: map[string]string{}}
	return p.run(ctx)
}

// GatewayDiff is the effect of a change on one gateway.
type GatewayDiff struct {
	Gateway string
	Diff    string // a unified diff without its header; "" if no value changes
	Err     error  // set if the gateway's config could not be read
}

// Preview is the effect of a change on a site.
type Preview struct {
	// Diff is for the connected gateway's effective config, as in GatewayDiff. Gateways may have different local configs, and a
	// list in the site config replaces each of their lists, so Others has those on which the effect is different or unknown.
	Diff   string
	Others []GatewayDiff

	Restarting   []string // the gateways that restart, sorted
	NeedsRestart []string // the options that they restart for, sorted
}

// Preview returns the effect of ch.Next.
func (ch *Change) Preview(ctx context.Context) Preview {
	p := Preview{Diff: ch.diff(ch.Layers)}
	for _, r := range ch.allLayers(ctx) {
		if r.Err != nil {
			p.Others = append(p.Others, GatewayDiff{Gateway: r.Gateway, Err: r.Err})
			r.Response = ch.Layers // the best guess
		} else if other := ch.diff(r.Response); !slices.Equal(changedLines(other), changedLines(p.Diff)) {
			p.Others = append(p.Others, GatewayDiff{Gateway: r.Gateway, Diff: other})
		}
		if options := r.Response.NeedsRestartFor(ch.Committed(), ch.Next); len(options) > 0 {
			p.Restarting = append(p.Restarting, r.Gateway)
			p.NeedsRestart = append(p.NeedsRestart, options...)
		}
	}
	slices.Sort(p.NeedsRestart)
	p.NeedsRestart = slices.Compact(p.NeedsRestart)
	return p
}

// allLayers returns the layers of each gateway that is alive.
func (ch *Change) allLayers(ctx context.Context) []api.Reply[config.Layers] {
	if len(ch.Site.Alive) == 1 {
		return []api.Reply[config.Layers]{{Gateway: ch.Site.Alive[0], Response: ch.Layers}}
	}
	gateways := api.GatewaysFunc(func(name string) (*api.Client, error) { return ch.Client.ForGateway(name), nil })
	return api.Ask(gateways, ch.Site.Alive, func(c *api.Client) (config.Layers, error) { return Layers(ctx, c) })
}

// diff returns the change to a gateway's effective configuration as a unified diff without its header.
func (ch *Change) diff(l config.Layers) string {
	format := func(site string, d *configdata.Document) string {
		l.Site = site
		return config.Format(l.Options(false), func(o config.Option) string {
			path, _ := o.Value.(string)
			name, inSiteConfig := strings.CutPrefix(path, config.SiteFilePrefix)
			if inSiteConfig && d.Files[name].SHA256 != ch.Committed().Files[name].SHA256 {
				return "new content" // a checksum would let a reader of the diff guess a password
			}
			return ""
		}, nil)
	}
	before := format(l.Site, ch.Committed())
	_, hunks, _ := strings.Cut(udiff.Unified("before", "after", before, format(ch.Next.Text, ch.Next)), "+++ after\n")
	return hunks
}

func changedLines(diff string) []string {
	return slices.DeleteFunc(strings.Split(diff, "\n"), func(line string) bool { return len(line) < 2 || (line[0] != '+' && line[0] != '-') })
}

// Layers returns the inputs from which a gateway computed its configuration.
func Layers(ctx context.Context, c *api.Client) (config.Layers, error) {
	layers, err := c.Layers(ctx)
	return config.Layers(layers), err
}
