package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/config"
	"cistern/agent/operator"
	"cistern/agent/settings"
	"cistern/agent/status"
	"cistern/agent/users"
)

// userStore holds the users of a password file, or those of a site.
type userStore struct {
	file string // "" for the users of the site
	site gatewayFlags

	// Results of find.
	isFileChosen bool           // file is that of a gateway on its own, and not from --file
	local        *config.Config // nil unless the gateway's configuration is on this machine
	logins       *status.Logins // nil if the gateway is not known
}

func (u *userStore) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&u.file, "file", "", "a password `FILE`, instead of the gateway's users")
	u.site.addClientFlags(c)
}

// client returns a client for a gateway of the site.
func (u *userStore) client() (*status.Client, error) {
	client, err := u.site.client()
	if err != nil && u.site.remote.gateway == "" && !errors.Is(err, fs.ErrPermission) {
		return nil, withHint(err, "to change a password file, add --file users")
	}
	return client, err
}

// withUserHint adds a hint to an error of a gateway that has no site, or is not running.
func withUserHint(err error) error {
	switch {
	case errors.Is(err, status.ErrNoSite):
		return withHint(err, "the users of a single gateway are in its password file: run this command on that gateway, or add --file users")
	case errors.Is(err, status.ErrNotRunning):
		return withHint(err, "for the users of a site, name a running gateway with --gateway HOST --key-file site.key; for those of a single gateway, add --file users")
	}
	return err
}

// check returns an error if a user can't be added.
func (u *userStore) check(ctx context.Context, name string) error {
	if err := users.ValidateName(name); err != nil {
		return err
	}
	if u.file != "" {
		return cmp.Or(u.checkEditable(), checkUsersFile(u.file))
	}
	_, err := u.names(ctx)
	return err
}

// put sets the password of a user. It prints notes about a password file that overrides the site.
func (u *userStore) put(ctx context.Context, notes io.Writer, name, password string, isRandom bool) error {
	hash, err := users.Hash(password, isRandom)
	if err != nil {
		return err
	}
	set := func(f *users.File) error { return f.SetHash(name, hash) }
	if u.file != "" {
		return users.Edit(u.file, set)
	}
	if err := u.putRow(ctx, name, hash); err != nil {
		return err
	}
	return cmp.Or(u.editOverride(notes, name, set), u.checkOthers(ctx, notes, name))
}

func (u *userStore) remove(ctx context.Context, notes io.Writer, name string) error {
	remove := func(f *users.File) error { return f.Remove(name) }
	if u.file != "" {
		if err := cmp.Or(u.checkEditable(), checkUsersFileExists(u.file)); err != nil {
			return err // users.Edit would create an empty file
		}
		return users.Edit(u.file, remove)
	}
	err := u.putRow(ctx, name, "")
	if err != nil && !errors.Is(err, users.ErrNoUser) {
		return err
	}
	if u.isOverridden(name) {
		err = nil
	}
	return cmp.Or(u.editOverride(notes, name, remove), u.checkOthers(ctx, notes, name), err)
}

// putRow stores the hash of a user in the site's table. It signs the hash if the site needs that. An empty hash removes the
// user.
func (u *userStore) putRow(ctx context.Context, name, hash string) error {
	client, err := u.client()
	if err != nil {
		return err
	}
	read := time.Now()
	site, err := status.GetUsers.Send(ctx, client)
	if err != nil {
		return withUserHint(err)
	}
	isUser := slices.ContainsFunc(site.Users, func(user status.SiteUser) bool {
		return user.Name == name && len(operator.Value([]byte(user.Value))) > 0
	})
	if hash == "" && !isUser {
		return fmt.Errorf("%w: %q", users.ErrNoUser, name)
	}
	if !site.Signed {
		return withUserHint(status.PutUser.Send(ctx, client, status.UserOrder{Name: name, Hash: hash}))
	}
	k, err := u.operator()
	if err != nil {
		return err
	}
	signed, err := signUser(k, site, name, hash, read)
	if err != nil {
		return err
	}
	return status.PutUser.Send(ctx, client, status.UserOrder{Name: name, Hash: signed})
}

// operator returns the operator's key, which has to exist.
func (u *userStore) operator() (*operator.Key, error) {
	k, err := u.site.remote.operator.load()
	if err == nil && k == nil {
		hint := operator.WhereIsKey
		if u.site.remote.gateway == "" {
			hint = "run this command on the machine with your operator's key, with --gateway HOST --key-file site.key"
		}
		err = withHint(errors.New("the users of this site need the signature of an operator"), hint)
	}
	return k, err
}

// signUser signs the new hash of a user. read is the time at which site was read, so that a later change of another operator
// has a higher revision.
func signUser(k *operator.Key, site *status.SiteUsers, name, hash string, read time.Time) (string, error) {
	var old []byte
	for _, u := range site.Users {
		if u.Name == name && u.Counts {
			old = []byte(u.Value)
		}
	}
	signed, err := k.Replace(old, operator.Row{Table: users.Table, Site: site.Site, Key: name, Value: []byte(hash)}, read)
	return string(signed), err
}

// names returns all users. It may return names together with an error, if a part of the file can't
// be read.
func (u *userStore) names(ctx context.Context) ([]string, error) {
	if u.file != "" {
		if err := checkUsersFileExists(u.file); err != nil {
			return nil, err
		}
		f, err := users.Open(u.file)
		if err != nil {
			return nil, err
		}
		return f.Names(), f.Problem()
	}
	client, err := u.client()
	if err != nil {
		return nil, err
	}
	site, err := status.GetUsers.Send(ctx, client)
	if err != nil {
		return nil, withUserHint(err)
	}
	names := []string{}
	for _, user := range site.Users {
		if len(operator.Value([]byte(user.Value))) > 0 {
			names = append(names, user.Name)
		}
	}
	return names, nil
}

// checkUsersFile returns an error if the folder of a password file is missing, or if the
// file holds something else.
func checkUsersFile(file string) error {
	dir := filepath.Dir(file)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return withHint(err, "create the folder first: mkdir "+dir)
	}
	f, err := users.Open(file)
	if err != nil {
		return err
	}
	if problem := f.Problem(); problem != nil && len(f.Names()) == 0 {
		return withHint(fmt.Errorf("%s is not a password file: %w", file, problem), "name a new file, or one that `cistern user` or mosquitto_passwd has written")
	}
	return nil
}

// checkUsersFileExists returns an error if a password file does not exist.
func checkUsersFileExists(file string) error {
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		return withHint(err, "`cistern user add NAME --file "+file+"` creates it")
	}
	return nil
}

// defaultPasswordFile is the name of a new password file, beside the gateway's configuration.
const defaultPasswordFile = "users"

// find reads the configuration of the gateway, and its rules for a user. Without --file it chooses the password file of
// a gateway on its own. A gateway that can't be asked is no error here: the command reports that, if it needs one.
func (u *userStore) find(ctx context.Context, user string) {
	f := &u.site
	isNamed := f.config != "" || f.data != ""
	if f.remote.gateway != "" || !isNamed && u.file == "" && os.Getenv(gatewayEnv) != "" {
		u.askLogins(ctx, user)
		return
	}
	if beside := filepath.Join(filepath.Dir(u.file), config.MainFile); u.file != "" && !isNamed && isReadable(beside) {
		f.config = beside
	}
	own, err := f.loadExisting()
	c := own
	if err == nil {
		c, err = settings.Read(own)
	}
	if err != nil || f.config == "" {
		if u.file == "" {
			u.askLogins(ctx, user)
		}
		return
	}
	u.local, u.logins = &c, agent.ReadLogins(&c, user)
	if c.MQTT.PasswordFile != own.MQTT.PasswordFile { // root must not write to a path from the service's data folder
		u.logins.PasswordFile.InSettings = true
	}
	if u.file == "" && !c.IsSite() {
		u.file, u.isFileChosen = cmp.Or(c.MQTT.PasswordFile, filepath.Join(filepath.Dir(f.config), defaultPasswordFile)), true
	}
}

func isReadable(path string) bool {
	f, err := os.Open(path)
	return err == nil && f.Close() == nil
}

// askLogins asks the running gateway. Versions before 0.9.0 have no answer.
func (u *userStore) askLogins(ctx context.Context, user string) {
	if client, err := u.site.client(); err == nil {
		u.logins, _ = status.GetLogins.Send(ctx, client, status.UserQuery{User: user})
	}
}

// checkEditable returns an error if the chosen file is a copy of the site's settings. The gateway would overwrite it.
// See also leavesFolder.
func (u *userStore) checkEditable() error {
	switch {
	case !u.isFileChosen:
		return nil
	case u.logins.PasswordFile.InSettings:
		return withHint(errors.New("the password file of this gateway comes from its settings"), changeFileHint(u.logins.PasswordFile))
	case u.leavesFolder(u.file):
		return withHint(fmt.Errorf("the password file %s leads out of the service's folder", u.file), "if that is right, repeat the command with --file "+u.file)
	}
	return nil
}

// leavesFolder reports whether root would write outside the service's folder, to a path that the service's user can choose.
func (u *userStore) leavesFolder(path string) bool {
	s := serviceOf(u.site.config)
	return s != nil && os.Geteuid() == 0 && !s.Has(path)
}

func changeFileHint(f status.LoginFile) string {
	if f.InSettings {
		return "repeat the command with --file and your copy of the file, then send that: `cistern config set mqtt.password_file=FILE`"
	}
	return "repeat the command on that gateway, with --file " + f.Path
}

// isOverridden reports whether the gateway's password file has a user. Then the file counts there, and not the site's table.
func (u *userStore) isOverridden(name string) bool {
	return u.logins != nil && slices.Contains(u.logins.FileUsers, name)
}

// errOverridden means that the change of a site's user has no effect at a gateway.
var errOverridden = errors.New("the former password still works")

// editOverride repeats the change of a site's user in the gateway's password file, if that has the user. It returns
// errOverridden if the file can't be changed from here.
func (u *userStore) editOverride(notes io.Writer, name string, change func(*users.File) error) error {
	if !u.isOverridden(name) {
		return nil
	}
	file := u.logins.PasswordFile
	if file.InSettings {
		return withHint(fmt.Errorf("%w at all gateways: %s is in the password file of the site's settings", errOverridden, name), changeFileHint(file))
	}
	if u.local == nil || u.leavesFolder(file.Path) {
		return withHint(fmt.Errorf("the users of the site are changed, but %w at this gateway: %s is in its password file", errOverridden, name), changeFileHint(file))
	}
	if err := users.Edit(file.Path, change); err != nil {
		return fmt.Errorf("%w at this gateway: %w", errOverridden, err)
	}
	return writeLine(notes, "%s was in %s, which is changed too.", name, file.Path)
}

// checkOthers returns errOverridden if other gateways of the site have a user in their password files, as after site join.
func (u *userStore) checkOthers(ctx context.Context, notes io.Writer, name string) error {
	client, err := u.client()
	if err != nil {
		return err
	}
	o, err := status.GetOverrides.Send(ctx, client, status.UserQuery{User: name})
	if err != nil { // such as from a version before 0.9.0
		o = &status.Overrides{Unknown: []string{"other gateways"}}
	}
	if len(o.Unknown) > 0 && u.logins != nil && u.logins.PasswordFile.Path != "" {
		writeLine(notes, "Could not ask %s. If the password file there has %s, repeat this command there, with --file.", printable(strings.Join(o.Unknown, ", ")), name)
	}
	gateways := slices.Sorted(maps.Keys(o.Files))
	if len(gateways) == 0 {
		return nil
	}
	err = fmt.Errorf("%w at %s: %s is in the password file there", errOverridden, printable(strings.Join(gateways, ", ")), name)
	return withHint(err, printable(changeFileHint(o.Files[gateways[0]])))
}
