package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/host/privdrop"
	"cistern/agent/site/setup"
	"cistern/gossip/base/human"
	"cistern/gossip/transport/sitekey"
)

const siteKeyHelp = `Key lists the site keys that each gateway accepts, by the first letters of their
fingerprints. Its subcommands replace the key of a running site. A key file can
have several keys, the newest first. Two gateways work together if they have one
key in common. "add" and "drop" change site.key, or the file in --key-file.

    $ cistern site key add      # add a new key before the old one
      copy the file to every gateway, and restart them, one at a time
    $ cistern site key          # does every gateway have the new key?
    $ cistern site key drop     # remove the old key
      copy the file to every gateway, and restart them, one at a time

Each step can wait for days. The old key gives access until the last gateway has
restarted without it.
`

const keyAddNext = `%[1]s now begins with a new key (fingerprint %[2]s).
The old key is still in the file. Copy the file to every gateway, and restart
them, one at a time. When "cistern site key" shows %[3]s on all of
them, run "cistern site key drop" to remove the old key.
`

const keyDropNext = `%[1]s now has only its newest key (fingerprint %[2]s).
Copy the file to every gateway, and restart them, one at a time.
`

func newSiteKey() *cobra.Command {
	c := readCommand(withJSON(&cobra.Command{
		Use:   "key",
		Short: "list the keys that gateways accept, and change them",
		Long:  siteKeyHelp,
		Args:  subcommands,
	}), func(c *cobra.Command, client *api.Client, _ []string) error {
		d, err := siteStatus(c.Context(), client)
		if err != nil {
			return err
		}
		return printResult(c, d.Site, showKeys)
	})
	c.AddCommand(
		newKeyFileCommand("add", "add a new key to a key file, before the old ones", func(path string) (string, error) {
			k, err := sitekey.Add(path)
			return fmt.Sprintf(keyAddNext, path, k.Fingerprint(), k.Fingerprint()[:sitekey.ShortFingerprintLen]), err
		}),
		newKeyFileCommand("drop", "remove all keys but the newest from a key file", func(path string) (string, error) {
			k, dropped, err := sitekey.Drop(path)
			if err == nil && dropped == 0 {
				return "", fmt.Errorf("%s has only one key; nothing was removed", path)
			}
			return fmt.Sprintf(keyDropNext, path, k.Fingerprint()), err
		}))
	return c
}

// newKeyFileCommand returns a command that changes a key file and prints the next step.
func newKeyFileCommand(use, short string, change func(path string) (next string, err error)) *cobra.Command {
	path := setup.KeyFile
	c := &cobra.Command{
		Use:   use,
		Short: short,
		Long:  siteKeyHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if err := privdrop.FindService(path).Enter(); err != nil { // the file may be a symlink created by that user
				return err
			}
			next, err := change(path)
			if err != nil {
				return err
			}
			return printf(c, "%s", next)
		},
	}
	globalString(c, "key-file", &path)
	return c
}

func showKeys(b *strings.Builder, _ colors, s *api.Site) {
	var t table
	t.row("GATEWAY", "STATE", "KEYS")
	for i := range s.Members {
		m := &s.Members[i]
		t.row(m.Name, m.State, orDash(human.Printable(m.Keys)))
	}
	t.write(b)
}
