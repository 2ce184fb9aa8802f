package sitedir

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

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
	Site      string              `json:"site"`
	Revision  int64               `json:"revision,omitempty"` // of the latest change to the config
	Overrides map[string]override `json:"overrides,omitempty"`
	Pending   []pending           `json:"pending,omitempty"` // oldest first
}

// override is an option whose value in the directory came from a change of the site config.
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
}

// override notes that an option changes from one value to the next.
func (s *state) override(path, from, to string) {
	o, isKnown := s.Overrides[path]
	if !isKnown || o.Site != from { // an edit by hand is meant for the cards
		o.Local = from
	}
	o.Site = to
	s.Overrides[path] = o
	if o.Site == o.Local {
		delete(s.Overrides, path)
	}
}

func readState(dir string) (*state, error) {
	s := &state{Overrides: map[string]override{}}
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
		undo, err := d.apply(p.patch, s)
		s.Revision = o.Revision
		s.Pending = append(s.Pending, pending{Outcome: o, Done: p.patch, Undo: undo})
		if err != nil {
			return err
		}
		_, err = d.settle(s)
		return err
	})
}

// AwaitUsers notes that a change of users was sent, for [Waiting].
func (d *Dir) AwaitUsers(o configdata.Outcome) error {
	return d.update(func(s *state) error {
		s.Pending = append(s.Pending, pending{Outcome: o, ToUsers: true})
		return nil
	})
}

// Settle ends the pending changes that a site has decided on, according to the outcomes of its latest changes to the config and
// to users. It returns those that have failed, or may have. A failed change of the config is undone in the directory. One of users is not,
// since a password that the operator has revoked must not come back.
func (d *Dir) Settle(config, users []configdata.Outcome) (failed []configdata.Outcome, err error) {
	if len(Waiting(d.Path)) == 0 {
		return nil, nil
	}
	err = d.update(func(s *state) error {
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

// stateUnknown is the State of a change that the site's reports don't list, although they list a later one. The directory keeps it.
const stateUnknown = "unknown"

// Describe says what has become of a change that [Dir.Settle] has returned.
func Describe(o configdata.Outcome) string {
	if o.State == stateUnknown {
		return "its reports don't tell whether it has the earlier change " + o.Label + ", which its directory has: send that again to be sure"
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
		if p.State != configdata.Committed {
			failed = append(failed, p.Outcome)
		}
		if !p.HasFailed() {
			keepFromUndo(s.Pending[:i], p.Done)
		}
		s.Pending = slices.Delete(s.Pending, i, i+1)
	}
	return failed, nil
}

// keepFromUndo protects what a change has done from the failure of earlier ones. They may have set the same values.
func keepFromUndo(earlier []pending, done patch) {
	for _, p := range earlier {
		for path := range done.Options {
			delete(p.Undo.Options, path)
		}
		for name := range done.Files {
			delete(p.Undo.Files, name)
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

// Revision returns the revision of the latest change to the site config that was made from the directory, or 0.
func (d *Dir) Revision() int64 {
	s, err := readState(d.Path)
	if err != nil {
		return 0 // the next change reports it
	}
	return s.Revision
}

// Forget drops what the directory at path remembers about changes. Call it when a card starts the site again: its local config
// has them all, and the site has no site config.
func Forget(path string) error { return os.RemoveAll(filepath.Join(path, stateDir)) }
