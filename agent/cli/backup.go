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
	"cistern/gossip/base/human"
)

const backupHelp = `Backup writes the configuration, users and ACLs of a site, or of a standalone
gateway, to one file. "cistern restore" brings them back.

    $ cistern backup plant-7.tar.gz

The file has the options that apply to all gateways, and the files that they
name. So it has secrets: the keys of certificates, the upstream's password, and
the hashes of users. It has neither records nor the site's key.
`

func newBackup() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "backup [FILE]",
		Short: "save the configuration, users and ACLs of a site",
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
			return withHint(err, "name a new file: a backup never replaces another one")
		}
		if err != nil {
			return err
		}
		if err := errors.Join(backup.Write(f, b), f.Sync(), f.Close()); err != nil {
			return errors.Join(err, os.Remove(path))
		}
		return writeLine(c.OutOrStdout(), "%s has the configuration of %s, %s and %s. It has secrets: keep it safe.", path, human.Printable(b.Manifest.Site),
			human.Plural(len(b.Config.Files), "file"), human.Plural(len(users.Parse("", b.Users).Names()), "user"))
	})
}

// requireBackup returns an error for a response without a backup.
func requireBackup(b *api.Backup, err error) (*api.Backup, error) {
	if err == nil && b == nil {
		err = errors.New("the gateway has returned no backup")
	}
	return b, err
}

const restoreHelp = `Restore gives a running site, or a standalone gateway, the configuration, users
and ACLs of a backup. It may be a new one.

    $ cistern restore plant-7.tar.gz

It checks the whole backup and shows what changes before it changes anything.
Users that the backup lacks are removed. The configuration is rolled out like
that of "config set", with its health check. Options of a single gateway, such
as its name, stay as they are, and so do the site's name, key and operators.
`

func newRestore() *cobra.Command {
	var flags rolloutFlags
	c := &cobra.Command{
		Use:   "restore FILE",
		Short: "bring back the configuration, users and ACLs of a backup",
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
	key, err := store.SigningKey()
	if err != nil {
		return flags.remote.explainUsers(err)
	}
	change.File, change.Text = path+":"+backup.ConfigFile, want.Config.Text
	if err := change.Draft.Restore(change.Layers, &current.Config, &want.Config, change.File); err != nil {
		return unchanged(err)
	}
	if err := previewChange(c, change); err != nil {
		return err
	}
	out, hashes := c.OutOrStdout(), useradmin.Diff(users.Parse("", current.Users), wantUsers)
	if change.Next == nil && len(hashes) == 0 {
		return writeLine(out, "nothing to change: the site has this configuration and these users already")
	}
	printUserChanges(out, hashes)
	if from := want.Manifest.Site; from != current.Manifest.Site {
		writeLine(out, "The backup is of the site %s, and this one keeps its name %s.", human.Printable(from), human.Printable(current.Manifest.Site))
	}
	if err := confirmOnTerminal(c, "Restore this on all gateways?"); err != nil {
		return err
	}
	// The users come first: the health check of the configuration needs devices that can log in.
	if len(hashes) > 0 {
		if err := store.Put(c.Context(), hashes, key); err != nil {
			return flags.remote.explainUsers(err)
		}
		writeLine(out, "the users are restored")
	}
	if change.Next == nil {
		return nil
	}
	if err = rollOutChange(c, change); err != nil && len(hashes) > 0 {
		return fmt.Errorf("the users are restored, but not the configuration: %w", err)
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
		return nil, nil, usageError("name a file that `cistern backup` has written; nothing was changed", "%s: %w", path, err)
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
	list("Users that get the password of the backup", set)
	list("Users that are removed", removed)
}
