package cli

import (
	"context"
	"io"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/access"
	"cistern/agent/admin/useradmin"
	"cistern/agent/admin/useradmin/cardusers"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/sys"
)

// userTarget is where users are changed: a running gateway, sites behind Kafka, or a password file.
type userTarget interface {
	find(name string) knownUser
	// hashes returns the password hashes of all users, by name.
	hashes(context.Context) (map[string]string, error)
	put(ctx context.Context, hashes map[string]string) error
	// describe returns how a user connects, or nil if that is unknown.
	describe(ctx context.Context, name string) *api.AuthInfo
	// cardFile returns the password file from which the site's SD cards are made, or "".
	cardFile() string
	// printNotes says what is left to do after a change to the named user, or to several if name is "".
	printNotes(w io.Writer, name string)
	// result returns the command's error if put has succeeded, but not everywhere, or not yet.
	result() error
}

// knownUser is what a userTarget knows about a name.
type knownUser struct {
	exists  bool // it can log in
	removed bool
	topics  []string
}

func (f *userFlags) target(c *cobra.Command) (userTarget, error) {
	if f.viaKafka.set {
		return openKafkaTarget(c, f)
	}
	if f.file != "" {
		return openFileTarget(f.file)
	}
	store, err := f.open(c.Context(), false)
	if err != nil {
		return nil, err
	}
	if _, err := store.SigningKey(); err != nil { // before a password is typed
		return nil, f.remote.explainUsers(err)
	}
	return &storeTarget{f, store}, nil
}

type storeTarget struct {
	flags *userFlags
	store *useradmin.Store
}

func (t *storeTarget) find(name string) knownUser {
	e := t.store.Find(name)
	if e.Name == "" || e.Ignored {
		return knownUser{}
	}
	return knownUser{exists: !e.Removed, removed: e.Removed, topics: e.Topics}
}

func (t *storeTarget) hashes(ctx context.Context) (map[string]string, error) {
	exported, err := t.flags.open(ctx, true)
	if err != nil {
		return nil, t.flags.remote.explainUsers(err)
	}
	return useradmin.Hashes(exported.Users), nil
}

func (t *storeTarget) put(ctx context.Context, hashes map[string]string) error {
	return t.flags.remote.explainUsers(t.store.Import(ctx, hashes))
}

func (t *storeTarget) describe(ctx context.Context, name string) *api.AuthInfo {
	info, _ := t.store.AuthInfo(ctx, name) // the change has been made, so this is no reason to fail
	return info
}

func (t *storeTarget) cardFile() string {
	if dir, _ := t.flags.remote.siteDir(); dir != nil { // open has reported any error
		return dir.Config.MQTT.PasswordFile
	}
	if t.store.RecordErr != nil { // it may be that of another site
		return ""
	}
	return cardusers.Find(t.store.Site)
}

func (t *storeTarget) printNotes(w io.Writer, name string) { noteFiles(w, t.store, name) }

func (*storeTarget) result() error { return nil }

type fileTarget struct {
	path   string
	file   *users.File
	config *config.Config // the one beside the file, if it names the file; otherwise nil
}

func openFileTarget(path string) (*fileTarget, error) {
	file, err := checkPasswordFile(path)
	if err != nil {
		return nil, err
	}
	t := &fileTarget{path: path, file: file}
	if c, _, err := config.LoadForSDCard(filepath.Dir(path), ""); err == nil && sys.SameFile(c.MQTT.PasswordFile, path) {
		t.config = &c
	}
	return t, nil
}

func (t *fileTarget) find(name string) knownUser {
	hash := t.file.Get(name)
	return knownUser{exists: users.IsPassword(hash), removed: hash == userlist.Removed, topics: users.TopicsOf(hash)}
}

func (t *fileTarget) hashes(context.Context) (map[string]string, error) { return t.file.Hashes(), nil }

func (t *fileTarget) put(_ context.Context, hashes map[string]string) error {
	return users.Edit(t.path, func(f *users.File) error {
		t.file = f
		return f.SetHashes(hashes)
	})
}

func (t *fileTarget) describe(_ context.Context, name string) *api.AuthInfo {
	if t.config == nil {
		return nil
	}
	info := &api.AuthInfo{OnNetwork: true, Broker: access.BrokerOf(t.config), ACLFile: t.config.MQTT.ACLFile}
	rules := acl.Open(info.ACLFile)
	info.Rules, info.HasOwnRules = rules.RulesWith(name, t.find(name).topics)
	if err := rules.Problem(); err != nil {
		info.ACLProblem = err.Error()
	}
	return info
}

func (t *fileTarget) cardFile() string {
	if t.config == nil || !sys.SameFile(cardusers.Find(t.config.Gateway.Site), t.path) {
		return ""
	}
	return t.path
}

func (*fileTarget) result() error { return nil }

func (t *fileTarget) printNotes(w io.Writer, _ string) {
	if t.cardFile() != "" {
		writeLine(w, "This takes effect when you have run the card command again on each of the site's cards. For a site that is running, use --site in place of --file.")
		return
	}
	writeLine(w, "This takes effect where password_file names %s.", t.path)
}
