package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/settings"
	"cistern/gossip/textfile"
)

const configEditHelp = `Edit opens the site's settings in an editor: $VISUAL, $EDITOR or vi. Then it
applies them like "config set". A list of tables, such as [[mqtt.route]],
replaces the whole list in the files of the gateways. A [[stream]] only changes
the stream with its name.

    $ cistern config edit
`

func newConfigEdit() *cobra.Command {
	var dir string // with the edited text
	c := settingsCommand(&cobra.Command{
		Use:   "edit",
		Short: "edit the settings of all gateways",
		Long:  configEditHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, nil, func(c *cobra.Command, d settings.Editor, now *settings.Document, _ []string) (err error) {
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
const emptySettings = `# These settings override cistern.toml on all gateways. "cistern config --all" prints all keys.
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
	editor := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), "vi")
	e := exec.CommandContext(c.Context(), "sh", "-c", editor+` "$0"`, path) // the variable may have arguments
	e.Stdin, e.Stdout, e.Stderr = c.InOrStdin(), unwrap(c.OutOrStdout()), unwrap(c.ErrOrStderr())
	if err := e.Run(); err != nil {
		return "", fmt.Errorf("the editor %s failed, and nothing was changed: %w", editor, err)
	}
	edited, err := textfile.Read(path, settingsBytesMax)
	return string(edited), err
}
