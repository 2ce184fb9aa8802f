package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/aymanbagabas/go-udiff"
	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/human"
)

// configCommand is a command that changes the site config.
type configCommand struct {
	// change makes the command's changes in change.draft.
	change func(c *cobra.Command, change *configChange, args []string) error
	// changeBlind makes them without the present config, for --through-centre. It is nil if the command needs that.
	changeBlind func(order siteconfig.Editor, args []string) error
}

// build adds the flags to c, and lets it run the command.
func (cmd configCommand) build(c *cobra.Command) *cobra.Command {
	var flags rolloutFlags
	var centre throughCentre
	flags.add(c)
	if cmd.changeBlind != nil {
		centre.add(c)
		c.PreRunE = func(c *cobra.Command, _ []string) error { return centre.checkFlags(c) }
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if centre.isSet {
			o := &siteconfig.Order{Change: siteconfig.Change{Trial: flags.within, Force: flags.force}}
			if err := cmd.changeBlind(o, args); err != nil {
				return err
			}
			return centre.send(c, &flags.gatewayFlags, o)
		}
		change, err := flags.begin(c)
		if err != nil {
			return err
		}
		if err := cmd.change(c, change, args); err != nil {
			return unchanged(err)
		}
		if err := change.preview(c); err != nil {
			return err
		}
		if change.next == nil {
			return printf(c, "nothing to change: the site has these settings already\n")
		}
		if change.file != "" {
			if err := confirmOnTerminal(c, "Roll this out to all gateways?"); err != nil {
				return err
			}
		}
		return change.rollOut(c)
	}
	return c
}

// unchanged adds to an error that nothing was changed, unless it has a hint.
func unchanged(err error) error {
	if _, hasHint := errors.AsType[*exitError](err); hasHint {
		return err
	}
	return &exitError{err, "nothing was changed", classify(err).code}
}

// rolloutFlags are the flags of a command that rolls a site config out.
type rolloutFlags struct {
	gatewayFlags
	within time.Duration
	force  bool
}

func (f *rolloutFlags) add(c *cobra.Command) {
	f.addClientFlags(c)
	c.Flags().DurationVar(&f.within, "within", siteconfig.TrialDefault, "the longest `TIME` of the trial")
	c.Flags().BoolVar(&f.force, "force", false, "commit without the health check")
	withYes(c)
}

// configChange is a change of the site config.
type configChange struct {
	flags  *rolloutFlags
	client *api.Client
	key    *operator.Key // nil if the operator has none
	site   *siteconfig.Site
	layers config.Layers // of the gateway, with the committed site config
	draft  *siteconfig.Draft

	file, text string               // from which the change was made, for the places of errors; "" for arguments
	next       *siteconfig.Document // set by preview; nil if nothing changes
}

// begin reads the present config.
func (f *rolloutFlags) begin(c *cobra.Command) (change *configChange, err error) {
	client, err := f.client()
	if err != nil {
		return nil, f.explainService(err)
	}
	key, err := f.remote.operator.load()
	if err != nil {
		return nil, err
	}
	if change, err = newConfigChange(c.Context(), f, client, key); err != nil {
		return nil, f.explainService(err)
	}
	return change, confirmForeign(c, change.committed(), key)
}

func newConfigChange(ctx context.Context, f *rolloutFlags, client *api.Client, key *operator.Key) (change *configChange, err error) {
	change = &configChange{flags: f, client: client, key: key}
	if change.site, err = api.GetSettings.Send(ctx, client); err != nil {
		return nil, err
	}
	if change.layers, err = client.Layers(ctx); err != nil {
		return nil, err
	}
	change.layers.Site = change.committed().Text
	change.draft, err = siteconfig.Edit(change.committed())
	return change, err
}

func (ch *configChange) committed() *siteconfig.Document {
	return cmp.Or(ch.site.Confirmed, ch.site.Inherited, new(siteconfig.Document))
}

// preview has the gateway validate the draft, prints its effect, and sets ch.next.
func (ch *configChange) preview(c *cobra.Command) error {
	revision := ch.site.NextRevision()
	if err := operator.CheckRevision(uint64(revision), time.Now()); err != nil {
		return err
	}
	next, err := ch.draft.Document(ch.site.ID, revision, ch.flags.within)
	if err != nil || next.HasSameSettings(ch.committed()) && ch.site.Inherited == nil {
		return err
	}
	errs, err := api.ValidateSettings.Send(c.Context(), ch.client, *next)
	if err != nil {
		return unchanged(err)
	}
	if errs = slices.DeleteFunc(errs, func(e *config.Error) bool { return e == nil }); len(errs) > 0 {
		after := ch.layers
		after.Site = next.Text
		after.Locate(errs, ch.file, []byte(ch.text))
		return unchanged(errs)
	}
	ch.next = next
	return printf(c, "%s", ch.describe(c.Context(), newColors(c.OutOrStdout())))
}

// describe returns the changes of the effective configuration. Gateways may have different local configs, and a list in the site
// config replaces all of theirs. So it also has the changes of the gateways at which these differ.
func (ch *configChange) describe(ctx context.Context, p colors) string {
	own := ch.diff(ch.layers)
	text := paintDiff(own, p)
	if own == "" {
		text = "No value changes on this gateway, only where it comes from.\n"
	}
	if len(ch.site.Alive) < 2 {
		return text
	}
	gateways := api.GatewaysFunc(func(name string) (*api.Client, error) { return ch.client.Of(name), nil })
	for _, r := range api.Ask(gateways, ch.site.Alive, func(c *api.Client) (config.Layers, error) { return c.Layers(ctx) }) {
		if r.Err != nil {
			text += fmt.Sprintf("The changes on %s are not known: %s\n", human.Printable(r.Gateway), human.Printable(r.Err.Error()))
		} else if other := ch.diff(r.Answer); !slices.Equal(changedLines(other), changedLines(own)) {
			text += fmt.Sprintf("%s has another config. Its changes are:\n%s", human.Printable(r.Gateway), cmp.Or(paintDiff(other, p), "none\n"))
		}
	}
	return text
}

// diff returns the change of a gateway's effective configuration as a unified diff, without its header.
func (ch *configChange) diff(l config.Layers) string {
	format := func(site string, d *siteconfig.Document) string {
		l.Site = site
		return config.Format(l.Options(false), func(o config.Option) string {
			path, _ := o.Value.(string)
			name, isOfSite := strings.CutPrefix(path, config.SiteFilePrefix)
			if isOfSite && d.Files[name].SHA256 != ch.committed().Files[name].SHA256 {
				return "new content" // a checksum would let a reader of the diff guess a password
			}
			return ""
		}, nil)
	}
	before := format(l.Site, ch.committed())
	_, hunks, _ := strings.Cut(udiff.Unified("before", "after", before, format(ch.next.Text, ch.next)), "+++ after\n")
	return hunks
}

func changedLines(diff string) []string {
	return slices.DeleteFunc(strings.Split(diff, "\n"), func(line string) bool { return len(line) < 2 || line[0] != '+' && line[0] != '-' })
}

func paintDiff(diff string, p colors) string {
	var b strings.Builder
	for line := range strings.Lines(diff) {
		paint := map[byte]func(string) string{'+': p.green, '-': p.red, '@': p.dim}[line[0]]
		if line = strings.TrimRight(line, " \n"); paint != nil {
			line = paint(line)
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}

// rollOut rolls ch.next out, and commits it or rolls it back.
func (ch *configChange) rollOut(c *cobra.Command) error {
	t := &settingsTrial{client: ch.client, key: ch.key, document: ch.next, force: ch.flags.force, progress: newProgress(c), printed: map[string]string{}}
	return t.run(c.Context())
}
