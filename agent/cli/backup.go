package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/admin/backup"
	"cistern/agent/admin/useradmin"
	"cistern/agent/api"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

const backupHelp = `Backup writes the config, users and ACLs of a site or standalone gateway to a
single file. Use "cistern restore" to restore them.

    $ cistern backup plant-7.tar.gz

The file contains the options that apply to all gateways and the files they
refer to, so it includes secrets: private keys of certificates, the upstream
password and password hashes. It contains neither records nor the site key.
`

func newBackup() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "backup [FILE]",
		Short: "save the config, users and ACLs of a site",
		Long:  backupHelp,
		Args:  arguments(0, 1, "one FILE at most"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		b, err := requireBackup(api.GetBackup.Send(c.Context(), client, struct{}{}))
		if err != nil {
			return err
		}
		path := "cistern-backup-" + fileName(b.Manifest.Site) + "-" + time.Now().UTC().Format("20060102-150405") + ".tar.gz"
		if len(args) > 0 {
			path = args[0]
		}
		f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if errors.Is(err, fs.ErrExist) {
			return withHint(err, "choose a new file name: a backup never overwrites an existing file")
		}
		if err != nil {
			return err
		}
		if err := errors.Join(backup.Write(f, b), f.Sync(), f.Close()); err != nil {
			return errors.Join(err, os.Remove(path))
		}
		return writeLine(c.OutOrStdout(), "%s contains the config of %s, %s and %s. It includes secrets: keep it safe.", path, human.Printable(b.Manifest.Site),
			human.Plural(len(b.Config.Files), "file"), human.Plural(len(users.Parse("", b.Users).Names()), "user"))
	})
}

// requireBackup returns an error for a response without a backup.
func requireBackup(b *api.Backup, err error) (*api.Backup, error) {
	if err == nil && b == nil {
		err = errors.New("the gateway returned no backup")
	}
	return b, err
}

const restoreHelp = `Restore applies the config, users and ACLs in a backup to a running site or
standalone gateway, which may be a new one.

    $ cistern restore plant-7.tar.gz

It validates the whole backup and shows the differences before it changes
anything. Users that are not in the backup are removed. The config is rolled out
with a health check, as with "config set". Per-gateway options such as the
gateway's name are left unchanged, as are the site's name, key and operators.
`

func newRestore() *cobra.Command {
	var flags rolloutFlags
	c := &cobra.Command{
		Use:   "restore FILE",
		Short: "restore the config, users and ACLs from a backup",
		Long:  restoreHelp,
		Args:  arguments(1, 1, "one FILE"),
		RunE:  func(c *cobra.Command, args []string) error { return restore(c, &flags, args[0]) },
	}
	flags.add(c)
	return c
}

func restore(c *cobra.Command, flags *rolloutFlags, path string) error {
	want, wantUsers, err := readBackup(path)
	if err != nil {
		return unchanged(err)
	}
	change, err := flags.begin(c)
	if err != nil {
		return err
	}
	current, err := requireBackup(api.PrepareRestore.Send(c.Context(), change.Client, struct{}{}))
	if err != nil {
		return unchanged(err)
	}
	store, err := useradmin.Open(c.Context(), change.Client, flags.remote.operator.load, false)
	if err != nil {
		return err
	}
	flags.recordUsers(store)
	key, err := store.SigningKey()
	if err != nil {
		return flags.remote.explainUsers(err)
	}
	change.File = path + ":" + backup.ConfigFile
	change.Text = want.Config.Text
	change.Replaces = true
	if err := change.Draft.Restore(change.Layers, &current.Config, &want.Config, change.File); err != nil {
		return unchanged(err)
	}
	if _, err := previewChange(c, change); err != nil {
		return err
	}
	out := c.OutOrStdout()
	hashes := useradmin.Diff(users.Parse("", current.Users), wantUsers)
	if change.Next == nil && len(hashes) == 0 {
		return writeLine(out, "nothing to change: the site already has this config and these users")
	}
	printUserChanges(out, hashes)
	if from := want.Manifest.Site; from != current.Manifest.Site {
		writeLine(out, "The backup is from site %s; this site keeps its name %s.", human.Printable(from), human.Printable(current.Manifest.Site))
	}
	if err := confirmOnTerminal(c, "Restore this on all gateways?"); err != nil {
		return err
	}
	// Restore the users first, because the config's health check needs devices that can authenticate.
	if len(hashes) > 0 {
		if err := store.Put(c.Context(), hashes, key); err != nil {
			return flags.remote.explainUsers(err)
		}
		writeLine(out, "the users are restored")
		noteFiles(c.ErrOrStderr(), store, "")
	}
	if change.Next == nil {
		return nil
	}
	change.Label = flags.label.or("restore", want.Config, change.Key)
	if err = flags.rollOut(c, change); err != nil && len(hashes) > 0 {
		return fault.OutcomeUnknown.Errorf("the users are restored, but not the configuration: %w", err)
	}
	return err
}

func readBackup(path string) (*api.Backup, *users.File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	b, err := backup.Read(f)
	if err != nil {
		return nil, nil, usageError("specify a file written by `cistern backup`; nothing was changed", "%s: %w", path, err)
	}
	all := users.Parse(path+":"+backup.UsersFile, b.Users)
	return b, all, all.Problem()
}

func printUserChanges(w io.Writer, hashes map[string]string) {
	var set, removed []string
	for _, name := range slices.Sorted(maps.Keys(hashes)) {
		if hashes[name] == userlist.Removed {
			removed = append(removed, name)
		} else {
			set = append(set, name)
		}
	}
	list := func(title string, names []string) {
		const most = 20
		if rest := len(names) - most; rest > 0 {
			names = append(names[:most], fmt.Sprintf("and %d more", rest))
		}
		if len(names) > 0 {
			writeLine(w, "%s: %s", title, human.Printable(strings.Join(names, ", ")))
		}
	}
	list("Users that get their password from the backup", set)
	list("Users to be removed", removed)
}
