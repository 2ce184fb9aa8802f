package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/operator"
	"cistern/agent/settings"
	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/gossip/human"
	"cistern/gossip/retry"
	"cistern/gossip/textfile"
)

const configSetHelp = `Set changes settings of all gateways of the site, or of a gateway on its own.
They override the configuration file of each gateway.

    $ cistern config set mqtt.keep_alive_max=1h uplink.bytes_per_second=64KiB
    gateway-1: runs revision 1
    gateway-2: runs revision 1
    revision 1 is in effect on 2 gateways

The change is on trial at first. The gateways use it one after the other, so
devices can always connect to one of them. When all run and still answer, this
command confirms the change. Otherwise, and after --within at the latest, every
gateway returns to its former settings by itself. If devices were connected, at
least one has to connect again before that.

The keys are those of the configuration; ` + "`cistern config`" + ` prints them. Write
stream.NAME.KEY for a key of a stream. If a key names a file, its content is
sent. To change lists, such as routes and listeners: "config edit".

    $ cistern config set stream.alarms.commit_window=5ms mqtt.acl_file=rules

Keys that differ between gateways, such as those of [gateway], [site] and
[board], stay in their files.
`

const configUnsetHelp = `Unset removes keys from the site's settings. The value in the configuration file
of each gateway, or else the default, is then used again.

    $ cistern config unset mqtt.keep_alive_max
    $ cistern config unset stream.alarms
`

const configEditHelp = `Edit opens the site's settings in an editor: $VISUAL, $EDITOR or vi. Then it
applies them like "config set". A list of tables, such as [[mqtt.route]],
replaces the whole list in the files of the gateways. A [[stream]] only changes
the stream with its name.

    $ cistern config edit
`

const configApplyHelp = `Apply replaces the site's settings by those in a file, on trial like "config
set". Relative paths in it start at its folder. The files that it names are sent
as well.

    $ cistern config show > plant-7.toml
    $ cistern config apply plant-7.toml
`

const configShowHelp = `Show prints the site's settings as TOML, and as comments their revision and the
gateways that don't use them yet. Keys of the gateways' own files are not
included.

    $ cistern config show
    $ cistern config show --json
`

const configCancelHelp = `Cancel ends the trial of a change of settings: the gateways return to their
former settings at once.

    $ cistern config cancel
`

// settingsCommand returns c as a command that changes the site's settings.
func settingsCommand(c *cobra.Command, edit func(c *cobra.Command, d *settings.Draft, now *settings.Document, args []string) error) *cobra.Command {
	var within time.Duration
	var unchecked, yes bool
	var gateway gatewayFlags
	gateway.addClientFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		client, err := gateway.client()
		if err != nil {
			return err
		}
		key, err := gateway.remote.operator.load()
		if err != nil {
			return err
		}
		site, err := status.GetSettings.Send(c.Context(), client)
		if err != nil {
			return err
		}
		now := site.Confirmed
		if now == nil {
			now = new(settings.Document)
		}
		if err := confirmForeign(c, now, key, yes); err != nil {
			return err
		}
		draft, err := settings.Edit(now)
		if err != nil {
			return err
		}
		if err := edit(c, draft, now, args); err != nil {
			return err
		}
		revision := site.NextRevision()
		if err := operator.CheckRevision(uint64(revision), time.Now()); err != nil {
			return err
		}
		next, err := draft.Document(site.ID, revision, within)
		if err != nil {
			return err
		}
		if next.HasSameSettings(now) {
			_, err := fmt.Fprintln(c.OutOrStdout(), "nothing to change: the site has these settings already")
			return err
		}
		t := &settingsTrial{client: client, key: key, document: next, progress: newProgress(c), printed: map[string]string{}}
		if !unchecked {
			t.before = t.countConnected(c.Context(), site)
		}
		return t.run(c.Context())
	}
	c.Flags().DurationVar(&within, "within", settings.TrialDefault, "the longest `TIME` of the trial")
	yesFlag(c, &yes)
	c.Flags().BoolVar(&unchecked, "unchecked", false, "confirm though no device or centre is connected")
	return c
}

// confirmForeign asks for a confirmation if the site's settings lack a signature of this operator, since a change signs all of
// them. A stolen gateway may have sent false ones.
func confirmForeign(c *cobra.Command, now *settings.Document, key *operator.Key, yes bool) error {
	if key == nil || now.HasSameSettings(new(settings.Document)) || now.Verify(operator.PublicKeys{key.Public()}) == nil {
		return nil
	}
	w := c.ErrOrStderr()
	fmt.Fprintln(w, "The settings of this site are not signed with your key. Your change signs all of them:")
	for line := range strings.Lines(now.Text) {
		fmt.Fprintln(w, "    "+printable(strings.TrimRight(line, "\n")))
	}
	for _, name := range slices.Sorted(maps.Keys(now.Files)) {
		fmt.Fprintf(w, "    file %s, SHA-256 %s\n", printable(name), printable(now.Files[name].SHA256))
	}
	return confirm(c, "sign", yes)
}

func newConfigSet() *cobra.Command {
	return settingsCommand(&cobra.Command{
		Use:   "set KEY=VALUE...",
		Short: "change settings of all gateways",
		Long:  configSetHelp,
		Args:  arguments(1, 1000, "one or more KEY=VALUE"),
	}, func(_ *cobra.Command, d *settings.Draft, _ *settings.Document, args []string) error {
		for _, arg := range args {
			key, value, ok := strings.Cut(arg, "=")
			if !ok {
				return usageError("write "+arg+"=VALUE, or remove the key with `cistern config unset "+arg+"`", "%q has no value", arg)
			}
			if err := d.Set(key, value); err != nil {
				return err
			}
		}
		return nil
	})
}

func newConfigUnset() *cobra.Command {
	return settingsCommand(&cobra.Command{
		Use:   "unset KEY...",
		Short: "remove settings, so that the gateways' files apply again",
		Long:  configUnsetHelp,
		Args:  arguments(1, 1000, "one or more KEYs"),
	}, func(_ *cobra.Command, d *settings.Draft, _ *settings.Document, args []string) error {
		for _, key := range args {
			if err := d.Unset(key); err != nil {
				return withHint(err, "`cistern config show` prints the site's settings")
			}
		}
		return nil
	})
}

func newConfigApply() *cobra.Command {
	return settingsCommand(&cobra.Command{
		Use:   "apply FILE",
		Short: "replace the settings of all gateways by a file",
		Long:  configApplyHelp,
		Args:  arguments(1, 1, "one FILE"),
	}, func(_ *cobra.Command, d *settings.Draft, _ *settings.Document, args []string) error {
		text, err := textfile.Read(args[0], settingsBytesMax)
		if err != nil {
			return err
		}
		if err := d.Replace(string(text), filepath.Dir(args[0])); err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		return nil
	})
}

// settingsBytesMax is the largest size of a file with the site's settings.
const settingsBytesMax = 1 << 20

func newConfigEdit() *cobra.Command {
	var dir string // with the edited text
	c := settingsCommand(&cobra.Command{
		Use:   "edit",
		Short: "edit the settings of all gateways",
		Long:  configEditHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, d *settings.Draft, now *settings.Document, _ []string) (err error) {
		if dir, err = os.MkdirTemp("", "cistern-"); err != nil {
			return err
		}
		text, err := editText(c, filepath.Join(dir, editedFile), cmp.Or(now.Text, emptySettings))
		if err != nil {
			return err
		}
		return d.Replace(text, "")
	})
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		err := run(c, args)
		if err != nil && dir != "" {
			fmt.Fprintf(c.ErrOrStderr(), "Your text is kept. To go on, correct it and run `cistern config apply %s`.\n", filepath.Join(dir, editedFile))
			return err
		}
		return errors.Join(err, os.RemoveAll(dir))
	}
	return c
}

// emptySettings is the text in the editor if there are no settings yet.
const emptySettings = `# These settings override cistern.toml on all gateways. "cistern config" prints all keys.
# An example:
#
#   [[mqtt.listener]]
#   address = ":1883"
`

// editedFile is the name of the file that the operator edits.
const editedFile = "settings.toml"

// editText writes a text to a file, and lets the operator change it in an editor.
func editText(c *cobra.Command, path, text string) (string, error) {
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		return "", err
	}
	editor := "vi"
	for _, name := range []string{"EDITOR", "VISUAL"} {
		if value := os.Getenv(name); value != "" {
			editor = value
		}
	}
	e := exec.CommandContext(c.Context(), "sh", "-c", editor+` "$0"`, path) // the variable may have arguments
	e.Stdin, e.Stdout, e.Stderr = c.InOrStdin(), c.OutOrStdout(), c.ErrOrStderr()
	if err := e.Run(); err != nil {
		return "", fmt.Errorf("the editor %s failed, and nothing was changed: %w", editor, err)
	}
	edited, err := textfile.Read(path, settingsBytesMax)
	return string(edited), err
}

func newConfigShow() *cobra.Command {
	var asJSON bool
	c := gatewayCommand(&cobra.Command{
		Use:   "show",
		Short: "print the settings of all gateways",
		Long:  configShowHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *status.Client, _ []string) error {
		site, err := status.GetSettings.Send(c.Context(), client)
		if err != nil {
			return err
		}
		if asJSON {
			return writeJSON(c.OutOrStdout(), site)
		}
		_, err = io.WriteString(c.OutOrStdout(), describeSettings(site))
		return err
	})
	c.Flags().BoolVar(&asJSON, "json", false, "print everything as JSON")
	return c
}

// describeSettings returns the settings as TOML, with comments.
func describeSettings(site *settings.Site) string {
	var b strings.Builder
	if site.Confirmed == nil {
		b.WriteString("# There are no settings yet. `cistern config set KEY=VALUE` adds some.\n")
	} else {
		fmt.Fprintf(&b, "# revision %d\n", site.Confirmed.Revision)
	}
	for _, name := range slices.Sorted(maps.Keys(site.Reports)) {
		r := site.Reports[name]
		if site.Confirmed == nil && r.Revision == 0 || site.Confirmed != nil && r.Revision == site.Confirmed.Revision && r.Phase == settings.Running {
			continue
		}
		fmt.Fprintf(&b, "# %s %s\n", name, describeReport(r))
	}
	if site.Confirmed != nil {
		b.WriteString("\n" + site.Confirmed.Text)
	}
	return b.String()
}

func describeReport(r settings.Report) string {
	text := map[settings.Phase]string{
		settings.Ready: "can use revision %d", settings.Starting: "starts with revision %d",
		settings.Running: "runs revision %d", settings.Refused: "does not use revision %d",
	}[r.Phase]
	if r.Revision == 0 {
		return "runs without settings of the site"
	}
	text = fmt.Sprintf(text, r.Revision)
	if r.Reason != "" {
		text += ": " + printable(human.OneLine(r.Reason))
	}
	return text
}

func newConfigCancel() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "cancel",
		Short: "end the trial of a change, and return to the former settings",
		Long:  configCancelHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *status.Client, _ []string) error {
		site, err := status.GetSettings.Send(c.Context(), client)
		if err != nil {
			return err
		}
		if site.Proposed == nil || site.Cancelled.Revision == site.Proposed.Revision {
			return errors.New("no change is on trial")
		}
		if err := status.CancelSettings.Send(c.Context(), client, settings.Cancellation{Revision: site.Proposed.Revision}); err != nil {
			return err
		}
		_, err = fmt.Fprintf(c.OutOrStdout(), "revision %d is cancelled: the gateways return to their former settings\n", site.Proposed.Revision)
		return err
	})
}

// settingsTrial follows the trial of a document, and confirms it.
type settingsTrial struct {
	client   *status.Client
	key      *operator.Key // nil if the operator has none
	document *settings.Document
	progress *progress
	printed  map[string]string // the last line of each gateway
	before   connected         // before the change; zero if nothing has to be connected again
	waitsFor string            // the last reason that was printed

	mayBeConfirmed bool // a confirmation had no answer
}

// cancelTimeout is for cancelling a trial, also after Ctrl-C.
const cancelTimeout = 20 * time.Second

// run proposes the document, waits until all gateways run it, and confirms it. After an error it cancels the trial.
func (t *settingsTrial) run(called context.Context) error {
	t.sign(t.document)
	if err := status.ProposeSettings.Send(called, t.client, *t.document); err != nil {
		if isUnclear(err) {
			return withHint(err, "`cistern config show` shows whether the change is on trial; `cistern config cancel` takes it back")
		}
		return withHint(err, "nothing was changed")
	}
	ctx, done := context.WithTimeout(called, t.document.Trial)
	defer done()
	err := t.confirm(ctx)
	if err == nil {
		return nil
	}
	if called.Err() != nil {
		err = errors.New("interrupted: the change is not confirmed")
	}
	return t.takeBack(context.WithoutCancel(called), err)
}

// isUnclear reports whether a gateway may have carried out an order although it failed with err.
func isUnclear(err error) bool {
	e, isNetwork := errors.AsType[net.Error](err)
	return isNetwork && e.Timeout() || errors.Is(err, context.Canceled) || errors.Is(err, status.ErrHungUp) || strings.Contains(err.Error(), "may still be made")
}

// takeBack cancels the trial, and returns reason with its result. It returns nil if the site has confirmed the change: the
// answer to the confirmation was lost. The confirmation is stored before the cancellation, since one gateway sends both.
func (t *settingsTrial) takeBack(ctx context.Context, reason error) error {
	ctx, done := context.WithTimeout(ctx, cancelTimeout)
	defer done()
	for {
		cancelErr := status.CancelSettings.Send(ctx, t.client, settings.Cancellation{Revision: t.document.Revision, Reason: reason.Error()})
		site, err := status.GetSettings.Send(ctx, t.client)
		switch {
		case err == nil && t.isInEffect(site):
			return nil
		case err == nil && cancelErr == nil:
			return withHint(reason, "the gateways return to their former settings")
		case retry.Sleep(ctx, pollInterval) == nil:
		case t.mayBeConfirmed:
			return withHint(reason, "the site may have confirmed it nevertheless: `cistern config show` shows that when a gateway answers")
		default:
			return withHint(reason, fmt.Sprintf("the gateways return to their former settings by themselves, within %s", human.Age(t.document.Trial)))
		}
	}
}

// isInEffect reports whether the site has confirmed the document, and prints that.
func (t *settingsTrial) isInEffect(site *settings.Site) bool {
	if site.Confirmed == nil || site.Confirmed.Revision != t.document.Revision {
		return false
	}
	t.progress.printLine("revision %d is in effect on %s", t.document.Revision, human.Plural(len(site.Alive), "gateway"))
	return true
}

// confirm waits until every gateway that is up runs the document, and confirms it. Each request has a new connection, so
// the operator is not locked out.
func (t *settingsTrial) confirm(ctx context.Context) error {
	revision := t.document.Revision
	reason := ""
	note := func(err error) { // the end of the trial also ends a request, but that is no reason
		if ctx.Err() == nil || reason == "" {
			reason = err.Error()
		}
	}
	for {
		site, err := status.GetSettings.Send(ctx, t.client)
		if err != nil {
			note(err)
		} else {
			if err := t.show(site); err != nil {
				return err
			}
			if t.isInEffect(site) {
				return nil
			}
			missing := site.Missing(revision)
			switch {
			case len(missing) > 0:
				reason = notInTime(site, missing)
			default:
				if reason = t.before.missing(t.countConnected(ctx, site)); reason != "" {
					t.printWait(reason)
					break
				}
				reason = "the site has not stored the confirmation"
				if err := t.sendConfirmation(ctx); err != nil {
					note(err)
					t.mayBeConfirmed = t.mayBeConfirmed || isUnclear(err)
				}
			}
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("the change is not confirmed: %s", reason)
		}
	}
}

// notInTime returns an error text for gateways that don't run the document.
func notInTime(site *settings.Site, missing []string) string {
	var all []string
	for _, name := range missing {
		if r := site.Reports[name]; r.Reason != "" {
			name += " (" + printable(human.OneLine(r.Reason)) + ")"
		}
		all = append(all, name)
	}
	return strings.Join(all, ", ") + " did not run it in time"
}

// connected counts connections of all gateways that are up.
type connected struct{ devices, uplinks int64 }

func (t *settingsTrial) countConnected(ctx context.Context, site *settings.Site) (n connected) {
	for _, name := range site.Alive {
		d, err := t.client.Of(name).Status(ctx)
		if err != nil {
			continue
		}
		n.devices += d.MQTT.Clients
		if d.Uplink.State == drain.UplinkUp {
			n.uplinks++
		}
	}
	return n
}

// missing returns the reason why a change can't be confirmed, or "".
func (before connected) missing(now connected) string {
	switch {
	case before.devices > 0 && now.devices == 0:
		return fmt.Sprintf("no device has connected again, and there were %d before", before.devices)
	case before.uplinks > 0 && now.uplinks == 0:
		return "no gateway reaches the centre any more"
	}
	return ""
}

// printWait prints the reason for which the command waits, once.
func (t *settingsTrial) printWait(reason string) {
	if reason != t.waitsFor {
		t.waitsFor = reason
		t.progress.printLine("waiting: %s (--unchecked skips this check)", reason)
	}
}

// sign signs a document, if the operator has a key.
func (t *settingsTrial) sign(d *settings.Document) {
	if t.key != nil {
		d.Sign(t.key)
	}
}

// sendConfirmation confirms the document.
func (t *settingsTrial) sendConfirmation(ctx context.Context) error {
	confirmed := t.document.WithoutContent()
	confirmed.Confirmed = true
	t.sign(confirmed)
	return status.ConfirmSettings.Send(ctx, t.client, *confirmed)
}

// show prints the gateways' progress. It returns an error if one of them has refused the document.
func (t *settingsTrial) show(site *settings.Site) error {
	for _, name := range slices.Sorted(maps.Keys(site.Reports)) {
		r := site.Reports[name]
		if r.Revision != t.document.Revision {
			continue
		}
		if r.Phase == settings.Refused {
			return fmt.Errorf("%s %s", name, describeReport(r))
		}
		short := r
		short.Reason = ""
		if line := describeReport(short); r.Phase != settings.Ready && t.printed[name] != line {
			t.printed[name] = line
			t.progress.printLine("%s: %s", name, line)
		}
	}
	return nil
}
