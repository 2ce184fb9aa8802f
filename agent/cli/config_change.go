package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/configpush"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

// configCommand is a command that changes the site config.
type configCommand struct {
	// edit makes the command's changes with no more than the current routes, as --via-kafka requires. It is nil if the command
	// needs the current config.
	edit func(e siteconfig.Editor, routes siteconfig.Routes, args []string) (edited, error)
	// change makes them in change.Draft. If it is nil, edit does.
	change func(c *cobra.Command, change *configpush.Change, args []string) error
	// name returns the start of the default label.
	name func(args []string) string
}

// edited is the result of configCommand.edit.
type edited struct {
	file, text string // that the change comes from, if any
	noRoute    error  // about a route to remove that does not exist; one of many sites may lack it
}

// build adds the flags and the run function to c.
func (cmd configCommand) build(c *cobra.Command) *cobra.Command {
	var flags rolloutFlags
	var viaKafka viaKafkaFlags
	flags.add(c)
	run := func(c *cobra.Command, args []string) error { return cmd.run(c, &flags, args) }
	if cmd.edit == nil {
		c.RunE = run
		return c
	}
	viaKafka.add(c)
	c.PreRunE = func(c *cobra.Command, _ []string) error { return viaKafka.checkFlags(c) }
	c.RunE = func(c *cobra.Command, args []string) error {
		if viaKafka.set {
			return cmd.sendConfig(c, &flags, viaKafka.wait, args)
		}
		return flags.forEachSite(c, true, func() error { return run(c, args) })
	}
	flags.remote.sites.takeArguments(c)
	return c
}

// run changes a site directly.
func (cmd configCommand) run(c *cobra.Command, flags *rolloutFlags, args []string) error {
	change, err := flags.begin(c)
	if err != nil {
		return err
	}
	if err := cmd.makeDraft(c, change, args); err != nil {
		return unchanged(err)
	}
	change.Label = cmd.label(flags.label, change.Key, args, change.Text)
	restarts, err := previewChange(c, change)
	if err != nil {
		return err
	}
	if change.Next == nil {
		return printf(c, "nothing to change: the site already has this config\n")
	}
	if cmd.edit != nil { // otherwise the operator has had the whole config in view
		if err := siteconfig.CheckAccessFiles(change.Layers, change.Next, change.Draft.Unsets()); err != nil {
			return unchanged(err)
		}
	}
	if change.File != "" || len(change.SideEffects) > 0 || restarts {
		if err := confirmOnTerminal(c, "Roll this out to all gateways?"); err != nil {
			return err
		}
	}
	return flags.rollOut(c, change)
}

func (cmd configCommand) makeDraft(c *cobra.Command, change *configpush.Change, args []string) error {
	if cmd.change != nil {
		return cmd.change(c, change, args)
	}
	return cmd.editDraft(change, args)
}

func (cmd configCommand) editDraft(change *configpush.Change, args []string) error {
	from, err := cmd.edit(change.Draft, siteconfig.RoutesOf(change.Layers), args)
	change.File, change.Text = from.file, from.text
	return cmp.Or(err, from.noRoute)
}

// label returns the label of a change, which does not depend on the site or on the way to it. text is the operator's, if any.
func (cmd configCommand) label(flag labelFlag, key *operator.Key, args []string, text string) string {
	content := []any{text}
	if cmd.edit != nil {
		var request siteconfig.ChangeRequest
		from, _ := cmd.edit(&request, nil, args) // the error is reported for the site
		content = []any{from.text, request.Change, fmt.Sprint(from.noRoute)}
	}
	return flag.or(cmd.name(args), content, key)
}

// rollOut rolls a change out, and repeats it in the site's directory.
func (f *rolloutFlags) rollOut(c *cobra.Command, change *configpush.Change) error {
	if err := change.RollOut(c.Context(), stepPrinter(c)); err != nil {
		return err
	}
	dir := f.recordingDir(change.Layers.SiteName())
	if dir == nil {
		return nil
	}
	outcome := configdata.Outcome{Revision: change.Next.Revision, Label: change.Label, State: configdata.Committed}
	if err := dir.Record(siteconfig.Between(change.Committed(), change.Next), outcome); err != nil {
		writeLine(c.ErrOrStderr(), "Warning: the site has this change, but %s does not: %v. Repeat it there by hand, or a new card that starts the site again will lack it.", dir.Path, err)
	}
	return nil
}

// unchanged adds the hint that nothing was changed to err, unless it is nil or already has a hint.
func unchanged(err error) error {
	if err == nil || errors.As(err, new(*exitError)) || errors.As(err, new(*fault.Hinted)) {
		return err
	}
	return &exitError{err, "nothing was changed", classify(err).code}
}

// rolloutFlags are the flags of a command that rolls a site config out.
type rolloutFlags struct {
	gatewayFlags
	timeout time.Duration
	force   bool
	label   labelFlag
}

func (f *rolloutFlags) add(c *cobra.Command) {
	f.addClientFlags(c)
	c.Flags().DurationVar(&f.timeout, "timeout", configdata.DefaultTimeout, "the maximum `TIME` for the rollout")
	c.Flags().BoolVar(&f.force, "force", false, "commit without the health check")
	f.label.add(c)
	withYes(c)
}

// begin reads the current config.
func (f *rolloutFlags) begin(c *cobra.Command) (change *configpush.Change, err error) {
	client, err := f.client()
	if err != nil {
		return nil, f.explainService(err)
	}
	key, err := f.remote.operator.load()
	if err != nil {
		return nil, err
	}
	if change, err = configpush.Begin(c.Context(), client, configpush.Options{Key: key, Timeout: f.timeout, Force: f.force}); err != nil {
		return nil, f.explainService(err)
	}
	return change, confirmUnsigned(c, change.Committed(), key)
}

// previewChange has the gateway validate the draft, and prints its effect. It reports whether a gateway will restart.
func previewChange(c *cobra.Command, change *configpush.Change) (restarts bool, err error) {
	if err := change.Prepare(c.Context()); err != nil || change.Next == nil {
		return false, unchanged(err)
	}
	p := newColors(c.OutOrStdout())
	preview := change.Preview(c.Context())
	text := cmp.Or(paintDiff(preview.Diff, p), "No value changes on this gateway, only where it comes from.\n")
	for _, o := range preview.Others {
		if o.Err != nil {
			text += fmt.Sprintf("The changes on %s are not known: %s\n", human.Printable(o.Gateway), human.Printable(o.Err.Error()))
		} else {
			text += fmt.Sprintf("%s has a different config. Its changes are:\n%s", human.Printable(o.Gateway), cmp.Or(paintDiff(o.Diff, p), "none\n"))
		}
	}
	for _, effect := range change.SideEffects {
		text += p.yellow("Warning: ") + human.Printable(effect) + "\n"
	}
	restarts = len(preview.Restarting) > 0
	if restarts {
		text += p.yellow(reconnectNotice) + "\n"
		text += "    " + strings.Join(wrap(human.Printable(describeRestarts(&preview)), screenWidth-4), "\n    ") + "\n"
	}
	return restarts, printf(c, "%s", text)
}

const reconnectNotice = "Devices will be disconnected, and have to reconnect:"

func describeRestarts(p *configpush.Preview) string {
	verb := "restarts"
	if len(p.Restarting) > 1 {
		verb = "restart one at a time"
	}
	return fmt.Sprintf("%s %s, to apply %s.", human.Names(p.Restarting), verb, human.Names(p.NeedsRestart))
}

func paintDiff(diff string, p colors) string {
	var b strings.Builder
	for line := range strings.Lines(diff) {
		paint := map[byte]func(string) string{'+': p.green, '-': p.red, '@': p.dim}[line[0]]
		line = strings.TrimRight(line, " \n")
		if paint != nil {
			line = paint(line)
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}

// confirmUnsigned asks for confirmation if the current site config is not signed by this operator. A change
// signs the whole config, and a stolen gateway may have sent a forged one.
func confirmUnsigned(c *cobra.Command, now *configdata.Document, key *operator.Key) error {
	if !configpush.NeedsReview(now, key) {
		return nil
	}
	w := c.ErrOrStderr()
	fmt.Fprintln(w, "The site config is not signed with your key. Your change signs all of it:")
	for line := range strings.Lines(now.Text) {
		fmt.Fprintln(w, "    "+human.Printable(strings.TrimRight(line, "\n")))
	}
	for _, name := range slices.Sorted(maps.Keys(now.Files)) {
		fmt.Fprintf(w, "    file %s, SHA-256 %s\n", human.Printable(name), human.Printable(now.Files[name].SHA256))
	}
	return confirm(c, "sign")
}
