package cli

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/configpush"
	"cistern/gossip/base/textfile"
)

const configEditHelp = `Edit opens the effective config in an editor ($VISUAL, $EDITOR or vi). It then
shows your changes, asks for confirmation, and rolls them out like "config set".

    $ cistern config edit

Your changes go into the site config and apply to all gateways. Everything else
continues to follow each gateway's local config. A deleted option reverts to its
default. If you change a list, such as [[mqtt.route]], the whole list goes into
the site config. To send a new file, give its full path on this host.

After an error your text is saved. Pass its FILE to continue editing.
`

const editHeader = `# The effective config, with the origin of each value. Your changes apply to all gateways.
# Lines that are comments are defaults, or can only be changed in the gateway's own file.
# "cistern config --all" prints all options.
`

func newConfigEdit() *cobra.Command {
	var dir, file string // dir is the temporary directory of file, if it is in one
	c := configCommand{name: func([]string) string { return "edit" }, change: func(c *cobra.Command, change *configpush.Change, args []string) (err error) {
		if len(args) > 0 {
			file = args[0]
			_, err = os.Stat(file)
		} else if dir, err = os.MkdirTemp("", "cistern-"); err == nil {
			file = filepath.Join(dir, "config.toml")
			err = os.WriteFile(file, []byte(editHeader+revisionLine(change)+"\n\n"+siteconfig.Editable(change.Layers)), 0o600)
		}
		if err != nil {
			return err
		}
		if err := confirmStale(c, file, change); err != nil {
			return err
		}
		change.File = file
		if change.Text, err = editText(c, file); err != nil {
			return err
		}
		return change.Draft.Edit(change.Layers, change.File, change.Text)
	}}.build(&cobra.Command{
		Use:   "edit [FILE]",
		Short: "edit the config of all gateways",
		Long:  configEditHelp,
		Args:  arguments(0, 1, "one FILE at most"),
	})
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		err := run(c, args)
		if _, missing := os.Stat(file); err != nil && missing == nil {
			fmt.Fprintf(c.ErrOrStderr(), "Your text is kept. To continue editing, run `cistern config edit %s`.\n", file)
			return err
		}
		return errors.Join(err, os.RemoveAll(dir))
	}
	return c
}

const revisionPrefix = "# Based on revision "

func revisionLine(change *configpush.Change) string {
	return fmt.Sprintf("%s%d of the site config.", revisionPrefix, change.Committed().Revision)
}

// confirmStale asks for confirmation before reusing a saved edit if the site config has changed since.
func confirmStale(c *cobra.Command, file string, change *configpush.Change) error {
	text, err := textfile.Read(file, maxSiteConfigBytes)
	if err != nil || !bytes.Contains(text, []byte(revisionPrefix)) || bytes.Contains(text, []byte(revisionLine(change))) {
		return err
	}
	writeLine(c.ErrOrStderr(), "%s is older than revision %d of the site config. Using it undoes the changes that were made since.", file, change.Committed().Revision)
	return confirm(c, "undo")
}

// editText lets the operator change a file in an editor, and returns its text.
func editText(c *cobra.Command, path string) (string, error) {
	editor := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), "vi")
	e := exec.CommandContext(c.Context(), "sh", "-c", editor+` "$0"`, path) // the variable may have arguments
	e.Stdin = c.InOrStdin()
	e.Stdout = unwrap(c.OutOrStdout())
	e.Stderr = unwrap(c.ErrOrStderr())
	if err := e.Run(); err != nil {
		return "", fmt.Errorf("the editor %s failed, and nothing was changed: %w", editor, err)
	}
	edited, err := textfile.Read(path, maxSiteConfigBytes)
	return string(edited), err
}
