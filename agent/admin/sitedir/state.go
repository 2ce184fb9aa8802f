package sitedir

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"cistern/agent/admin/useradmin/cardusers"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/agent/fleet"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/human"
	"cistern/gossip/base/sys"
)

// stateDir has stateFile. It has a .gitignore of its own, because the undo of a change may hold a secret.
const (
	stateDir  = ".changes"
	stateFile = "state.json"
)

// state is what a directory remembers about the changes that were made from it.
//
// Its JSON is stored in the site's directory.
type state struct {
	Site      string    `json:"site"`
	Revision  int64     `json:"revision,omitempty"`  // of the latest change to the config
	Users     []int64   `json:"users,omitempty"`     // the revisions of the latest changes to users that are accounted for
	Overrides overrides `json:"overrides,omitempty"` // of options, by path
	Files     overrides `json:"files,omitempty"`     // of the contents of files, by name
	Pending   []pending `json:"pending,omitempty"`   // oldest first
}

type overrides map[string]override

// override is a value in the directory that came from a change of the site config.
//
// Its JSON is stored in the site's directory.
type override struct {
	Local string `json:"local"` // the value before, which the cards have, and which applies again if the option is unset
	Site  string `json:"site"`
}

// pending is a change that was sent through Kafka, and may still have to be undone.
//
// Its JSON is stored in the site's directory.
type pending struct {
	configdata.Outcome      // its State is "" until the site has decided
	ToUsers            bool `json:"to_users,omitempty"`

	Done patch `json:"done,omitzero"`
	Undo patch `json:"undo,omitzero"`
	// Held replaces those two for a change of the uplink, which is only recorded once it is committed. A mistake in it
	// would keep the operator from Kafka, and so from learning of the rollback.
	Held *patch `json:"held,omitempty"`
}

// note records that a value changes from one to the next.
func (all overrides) note(key, from, to string) {
	o, isKnown := all[key]
	if !isKnown || o.Site != from { // an edit by hand is meant for the cards
		o.Local = from
	}
	o.Site = to
	all[key] = o
	if o.Site == o.Local {
		delete(all, key)
	}
}

func readState(dir string) (*state, error) {
	s := &state{Overrides: overrides{}, Files: overrides{}}
	file := filepath.Join(dir, stateDir, stateFile)
	if err := atomicfile.ReadJSON(file, s); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is damaged, so delete it: %w", file, err)
	}
	return s, nil
}

// update calls change on the state and saves it, while no other process does.
func (d *Dir) update(change func(*state) error) error {
	lock, err := os.Open(d.Path)
	if err != nil {
		return err
	}
	defer lock.Close()
	_ = sys.Lock(lock) // some file systems have no locks
	s, err := readState(d.Path)
	if err != nil {
		return err
	}
	s.Site = d.Name()
	if err := change(s); err != nil {
		return err
	}
	dir := d.file(stateDir)
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, ".gitignore"), []byte("*\n"), 0o600); err != nil {
		return err
	}
	return atomicfile.WriteJSON(filepath.Join(dir, stateFile), s)
}

// Record repeats a change of the site config in the directory. Unless it is committed, it stays pending.
func (d *Dir) Record(e siteconfig.Effect, o configdata.Outcome) error {
	return d.update(func(s *state) error {
		p, err := d.plan(e, s)
		if err != nil {
			return err
		}
		entry := pending{Outcome: o, Held: &p.patch}
		if !p.patch.changesLogin() {
			if err := d.release(&entry, s); err != nil {
				return err
			}
		}
		s.Revision = o.Revision
		s.Pending = append(s.Pending, entry)
		_, err = d.settle(s)
		return err
	})
}

// release writes a change that is held to the directory.
func (d *Dir) release(p *pending, s *state) (err error) {
	p.Done, p.Held = *p.Held, nil
	p.Undo, err = d.apply(p.Done, s)
	return err
}

// AwaitUsers notes that a change of users was sent, for [Waiting].
func (d *Dir) AwaitUsers(o configdata.Outcome) error {
	return d.update(func(s *state) error {
		s.Pending = append(s.Pending, pending{Outcome: o, ToUsers: true})
		s.accountFor(o)
		return nil
	})
}

// Settle ends the pending changes that a site has decided on, according to the outcomes of its latest changes to the config and
// to users. It returns those that have failed, or may have. A failed change of the config is undone in the directory. One of users is not,
// since a password that the operator has revoked must not come back. After a change of users from elsewhere, the password file
// no longer counts as current.
func (d *Dir) Settle(config, users []configdata.Outcome) (failed []configdata.Outcome, err error) {
	s, err := readState(d.Path)
	if err != nil || len(s.Pending)+len(s.missed(users)) == 0 {
		return nil, err
	}
	err = d.update(func(s *state) error {
		for _, o := range s.missed(users) {
			if err := cardusers.Distrust(d.Config.MQTT.PasswordFile); err != nil {
				return err
			}
			s.accountFor(o)
		}
		for i := range s.Pending {
			p := &s.Pending[i]
			if p.ToUsers {
				p.learn(users)
			} else {
				p.learn(config)
			}
		}
		failed, err = d.settle(s)
		return err
	})
	return failed, err
}

// missed returns the changes to users that were not made from the directory.
func (s *state) missed(users []configdata.Outcome) []configdata.Outcome {
	return slices.DeleteFunc(slices.Clone(users), func(o configdata.Outcome) bool { return slices.Contains(s.Users, o.Revision) })
}

func (s *state) accountFor(o configdata.Outcome) {
	const keep = 100 // far more than an offline site is sent before it reports the first of them
	s.Users = append(s.Users[max(0, len(s.Users)-keep):], o.Revision)
}

// End is like Settle for one change whose outcome has come in a receipt, which tells nothing about the others.
func (d *Dir) End(o configdata.Outcome, toUsers bool) error {
	return d.update(func(s *state) error {
		for i := range s.Pending {
			if p := &s.Pending[i]; p.Revision == o.Revision && p.ToUsers == toUsers {
				p.learn([]configdata.Outcome{o})
			}
		}
		_, err := d.settle(s)
		return err
	})
}

// stateUnknown is the State of a change that the site's reports don't list, although they list a later one.
const stateUnknown = "unknown"

// Describe says what has become of a change that [Dir.Settle] has returned.
func Describe(o configdata.Outcome) string {
	if o.State == stateUnknown {
		return "its reports don't tell whether it has the earlier change " + o.Label + ", so its directory may differ: send that again"
	}
	return fmt.Sprintf("the earlier change %s was %s: %s", o.Label, o.State, human.OneLine(o.Reason))
}

func (p *pending) learn(outcomes []configdata.Outcome) {
	if p.State != "" {
		return
	}
	for _, o := range outcomes {
		switch {
		case o.IsOf(p.Outcome) && o.State == configdata.RollingOut:
			p.State = ""
			return
		case o.IsOf(p.Outcome):
			p.State, p.Reason = o.State, o.Reason
			return
		case o.Revision >= p.Revision:
			p.State = stateUnknown
		}
	}
}

// settle removes the changes that have ended, newest first. A change of the config waits for the later ones, which build on it.
func (d *Dir) settle(s *state) (failed []configdata.Outcome, err error) {
	isCovered := false
	for i, p := range slices.Backward(s.Pending) {
		if p.State == "" {
			isCovered = isCovered || !p.ToUsers
			continue
		}
		if p.HasFailed() && !p.ToUsers {
			if isCovered {
				continue
			}
			if err := d.undo(&p, s); err != nil {
				return failed, err
			}
		}
		if p.State == configdata.Committed && p.Held != nil {
			if err := d.release(&p, s); err != nil {
				return failed, err
			}
		}
		if p.State != configdata.Committed {
			failed = append(failed, p.Outcome)
		}
		if !p.HasFailed() {
			keepFromEarlier(s.Pending[:i], p.Done)
		}
		s.Pending = slices.Delete(s.Pending, i, i+1)
	}
	return failed, nil
}

// keepFromEarlier protects what a change has done from the end of earlier ones, which may have set the same options.
func keepFromEarlier(earlier []pending, done patch) {
	for _, p := range earlier {
		later := cmp.Or(p.Held, &p.Undo)
		for path := range done.Options {
			delete(later.Options, path)
		}
		for name := range done.Files {
			delete(later.Files, name)
		}
	}
}

// undo takes a change out of the directory, except for what has been changed again since.
func (d *Dir) undo(p *pending, s *state) error {
	_, current, err := d.readConfig()
	if err != nil {
		return err
	}
	maps.DeleteFunc(p.Undo.Options, func(path, _ string) bool { return current[path] != p.Done.Options[path] })
	maps.DeleteFunc(p.Undo.Files, func(name string, _ []byte) bool {
		content, err := d.read(name)
		return err != nil || !bytes.Equal(content, p.Done.Files[name])
	})
	_, err = d.apply(p.Undo, s)
	return err
}

// Waiting returns the changes that were sent from the directories at paths, and whose outcomes are not known there.
func Waiting(paths ...string) (all []fleet.Sent) {
	for _, path := range paths {
		s, err := readState(path)
		if err != nil {
			continue // the next change reports it
		}
		for _, p := range s.Pending {
			if p.State == "" {
				all = append(all, fleet.Sent{Site: s.Site, Label: p.Label, Revision: p.Revision, ToUsers: p.ToUsers})
			}
		}
	}
	return all
}

// ChangeFromElsewhere returns the name of a change that a site has, and that came after the last one from the directory, or "".
func (d *Dir) ChangeFromElsewhere(config []configdata.Outcome) string {
	s, err := readState(d.Path)
	for _, o := range slices.Backward(config) {
		if err == nil && !o.HasFailed() && o.Revision > s.Revision { // Settle reports the error
			return cmp.Or(o.Label, "its latest change")
		}
	}
	return ""
}

// Forget drops what the directory remembers about the site config. Call it when a card starts the site again: its local config
// has all changes, and the site has no site config.
func (d *Dir) Forget() error {
	return d.update(func(s *state) error {
		*s = state{Site: s.Site, Users: s.Users} // the previous disk's report still lists those
		return nil
	})
}
