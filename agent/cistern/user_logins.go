package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent"
	"cistern/agent/config"
	"cistern/agent/settings"
	"cistern/agent/status"
	"cistern/agent/users"
	"cistern/gossip/sys"
)

// defaultPasswordFile is the name of a new password file, beside the gateway's configuration.
const defaultPasswordFile = "users"

// find reads the configuration of the gateway, and its rules for a user. Without --file it chooses the password file of
// a gateway on its own. A gateway that can't be asked is no error here: the command reports that, if it needs one.
func (l *userList) find(ctx context.Context, user string) {
	f := &l.site
	isNamed := f.config != "" || f.data != ""
	if f.remote.gateway != "" || f.socket != "" || !isNamed && l.file == "" && os.Getenv(gatewayEnv) != "" {
		l.askLogins(ctx, user)
		return
	}
	if beside := filepath.Join(filepath.Dir(l.file), config.MainFile); l.file != "" && !isNamed && isReadable(beside) {
		f.config = beside
	}
	own, err := f.loadExisting()
	c := own
	if err == nil {
		c, err = settings.Read(own)
	}
	if err != nil || f.config == "" {
		if l.file == "" {
			l.askLogins(ctx, user)
		}
		return
	}
	l.local, l.logins = &c, agent.ReadLogins(&c, user)
	if c.MQTT.PasswordFile != own.MQTT.PasswordFile { // root must not write to a path from the service's data folder
		l.logins.PasswordFile.InSettings = true
	}
	if l.file == "" && !c.IsSite() {
		l.file, l.isFileChosen = cmp.Or(c.MQTT.PasswordFile, filepath.Join(filepath.Dir(f.config), defaultPasswordFile)), true
	}
}

func isReadable(path string) bool {
	f, err := os.Open(path)
	return err == nil && f.Close() == nil
}

// askLogins asks the running gateway. Versions before 0.9.0 have no answer.
func (l *userList) askLogins(ctx context.Context, user string) {
	if client, err := l.site.client(); err == nil {
		l.logins, _ = status.GetLogins.Send(ctx, client, status.UserQuery{User: user})
	}
}

// checkEditable returns an error if the chosen file is a copy of the site's settings. The gateway would overwrite it.
// See also leavesFolder.
func (l *userList) checkEditable() error {
	switch {
	case !l.isFileChosen:
		return nil
	case l.logins.PasswordFile.InSettings:
		return withHint(errors.New("the password file of this gateway comes from its settings"), changeFileHint(l.logins.PasswordFile))
	case l.leavesFolder(l.file):
		return withHint(fmt.Errorf("the password file %s leads out of the service's folder", l.file), "if that is right, repeat the command with --file "+l.file)
	}
	return nil
}

// leavesFolder reports whether root would write outside the service's folder, to a path that the service's user can choose.
func (l *userList) leavesFolder(path string) bool {
	s := serviceOf(l.site.config)
	return s != nil && os.Geteuid() == 0 && !s.Has(path)
}

func changeFileHint(f status.LoginFile) string {
	if f.InSettings {
		return "repeat the command with --file and your copy of the file, then send that: `cistern config set mqtt.password_file=FILE`"
	}
	return "repeat the command on that gateway, with --file " + f.Path
}

// isOverridden reports whether the gateway's password file has a user. Then the file counts there, and not the site's table.
func (l *userList) isOverridden(name string) bool {
	return l.logins != nil && slices.Contains(l.logins.FileUsers, name)
}

// errOverridden means that the change of a site's user has no effect at a gateway.
var errOverridden = errors.New("the former password still works")

// editOverride repeats the change of a site's user in the gateway's password file, if that has the user. It returns
// errOverridden if the file can't be changed from here.
func (l *userList) editOverride(notes io.Writer, name string, change func(*users.File) error) error {
	if !l.isOverridden(name) {
		return nil
	}
	file := l.logins.PasswordFile
	if file.InSettings {
		return withHint(fmt.Errorf("%w at all gateways: %s is in the password file of the site's settings", errOverridden, name), changeFileHint(file))
	}
	if l.local == nil || l.leavesFolder(file.Path) {
		return withHint(fmt.Errorf("the users of the site are changed, but %w at this gateway: %s is in its password file", errOverridden, name), changeFileHint(file))
	}
	if err := users.Edit(file.Path, change); err != nil {
		return fmt.Errorf("%w at this gateway: %w", errOverridden, err)
	}
	return writeLine(notes, "%s was in %s, which is changed too.", name, file.Path)
}

// checkOthers returns errOverridden if other gateways of the site have a user in their password files, as after site join.
func (l *userList) checkOthers(ctx context.Context, notes io.Writer, name string) error {
	client, err := l.client()
	if err != nil {
		return err
	}
	o, err := status.GetOverrides.Send(ctx, client, status.UserQuery{User: name})
	if err != nil { // such as from a version before 0.9.0
		o = &status.Overrides{Unknown: []string{"other gateways"}}
	}
	if len(o.Unknown) > 0 && l.logins != nil && l.logins.PasswordFile.Path != "" {
		writeLine(notes, "Could not ask %s. If the password file there has %s, repeat this command there, with --file.", printable(strings.Join(o.Unknown, ", ")), name)
	}
	gateways := slices.Sorted(maps.Keys(o.Files))
	if len(gateways) == 0 {
		return nil
	}
	err = fmt.Errorf("%w at %s: %s is in the password file there", errOverridden, printable(strings.Join(gateways, ", ")), name)
	return withHint(err, printable(changeFileHint(o.Files[gateways[0]])))
}

// showAdded prints the rights of a new user: its login, and its topics.
func (l *userList) showAdded(w io.Writer, name string) {
	in := l.logins
	switch {
	case l.file != "" && l.local != nil && sys.SameFile(l.file, l.local.Status.PasswordFile) && !sys.SameFile(l.file, in.PasswordFile.Path):
		writeLine(w, "%s can log in at the status address with this password", name)
		return
	case l.file != "" && l.local != nil && in.PasswordFile.Path == "":
		file, _ := filepath.Abs(l.file) // relative paths in a configuration start in its folder
		writeLine(w, "%s is in %s, but the gateway has no password file yet. Add this to %s, and restart the gateway:", name, l.file, l.site.config)
		fmt.Fprintf(w, "  [mqtt]\n  password_file = %q\n", file)
	case l.file != "" && in != nil && (l.local == nil || !sys.SameFile(l.file, in.PasswordFile.Path)):
		writeLine(w, "%s is in %s, and can connect when password_file in [mqtt] names this file.", name, l.file)
	default:
		writeLine(w, "%s can connect with this password", name)
	}
	if in == nil {
		writeLine(w, "Its topics depend on acl_file in [mqtt] of the gateway.")
		return
	}
	showRules(w, name, in)
	if !in.OnNetwork {
		writeLine(w, "No listener takes passwords from the network yet. Add one to the configuration, and restart the gateway:")
		fmt.Fprint(w, "  [[mqtt.listener]]\n  address = \":1883\"\n")
	}
}

// showRules prints the access rules of a user, and how to add one if it has none of its own.
func showRules(w io.Writer, name string, in *status.Logins) {
	acl := in.ACLFile
	if acl.Path == "" {
		writeLine(w, "It may use all topics: the gateway has no acl_file.")
		return
	}
	rules, edit := acl.Path, acl.Path
	if acl.InSettings {
		rules, edit = "the site's settings", "your copy of the rules, and send it with `cistern config set mqtt.acl_file=FILE`"
	}
	if len(in.Rules) > 0 {
		writeLine(w, "It may use these topics, by the rules in %s:", rules)
		fmt.Fprintf(w, "  %s\n", strings.Join(in.Rules, "\n  "))
	}
	if !in.HasOwnRules {
		problem := "It has no rules of its own. For more topics, add a rule to"
		if len(in.Rules) == 0 {
			problem = "It may use no topic: add a rule to"
		}
		writeLine(w, "%s %s. For example:", problem, edit)
		fmt.Fprintf(w, "  user %s\n  topic readwrite plant/#\n", name)
	}
	if acl.Problem != "" {
		writeLine(w, "Warning: %s", acl.Problem)
	}
}

// userGroup is a list of users with the same origin.
type userGroup struct {
	heading string
	names   []string // sorted
}

// groups returns all users by their origin, each once. It may return groups together with an error, if a part of a password
// file can't be read.
func (l *userList) groups(ctx context.Context) ([]userGroup, error) {
	in := l.logins
	if l.file != "" && !l.isFileChosen {
		names, err := l.names(ctx)
		if names == nil {
			return nil, err
		}
		return []userGroup{{"", names}}, err
	}
	all := []userGroup{}
	if in == nil || in.IsSite {
		names, err := l.names(ctx)
		if err != nil {
			return nil, err
		}
		if in == nil {
			return []userGroup{{"", names}}, nil
		}
		names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(in.FileUsers, name) })
		all = append(all, userGroup{"Users of the site", names})
	}
	switch file := in.PasswordFile; {
	case file.InSettings:
		all = append(all, userGroup{"Users in the password file of the site's settings", in.FileUsers})
	case file.Path != "":
		all = append(all, userGroup{"Users of this gateway, in " + file.Path, in.FileUsers})
	case !in.IsSite:
		all = append(all, userGroup{"Users (the gateway has no password_file)", nil})
	}
	if problem := in.PasswordFile.Problem; problem != "" {
		return all, errors.New(problem)
	}
	return all, nil
}

// showUsers prints the names to out, and all else to notes. So scripts get one name per line.
func (l *userList) showUsers(out, notes io.Writer, groups []userGroup) {
	for _, g := range groups {
		switch {
		case g.heading != "" && len(g.names) == 0:
			writeLine(notes, "%s: none", g.heading)
		case g.heading != "":
			writeLine(notes, "%s:", g.heading)
		}
		for _, name := range g.names {
			fmt.Fprintln(out, name)
		}
	}
	if l.logins == nil || l.file != "" && !l.isFileChosen {
		return
	}
	if at := l.logins.Certificate; len(at) > 0 {
		writeLine(notes, "Clients with a certificate of the listener's ca_file can log in at %s.", strings.Join(at, ", "))
	}
	if at := l.logins.Anonymous; len(at) > 0 {
		writeLine(notes, "Clients without a user can connect at %s.", strings.Join(at, ", "))
	}
}
