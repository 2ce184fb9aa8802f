package settings

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"cistern/agent/config"
	"cistern/gossip/atomicfile"
	"cistern/gossip/sys"
	"cistern/segstore/vfs"
)

// Names in the data folder.
const (
	stateFile  = "settings.json" // has everything; the others are made from it
	lockFile   = "settings.lock"
	filesDir   = "settings" // has textFile, and the files that it names
	trialDir   = "settings.new"
	formerDir  = "settings.old" // the files of the former settings, so that the end of a trial needs no free space
	textFile   = "site.toml"
	triesMax   = 3 // for a confirmed document that does not work on this gateway
	hotKey     = "log.level"
	endedEarly = "the gateway ended during the trial"
)

// State is what a gateway stores about the site's settings.
type State struct {
	Current *Document `json:"current,omitempty"` // the last confirmed document that works here; nil: none
	Trial   *Document `json:"trial,omitempty"`   // on trial instead of Current
	Started bool      `json:"started,omitempty"` // a process has begun to run Trial
	Refused *Refusal  `json:"refused,omitempty"` // nil after a later document was accepted
}

// Refusal is the reason why a gateway has returned to its former settings.
type Refusal struct {
	Site      string `json:"site,omitempty"`
	Revision  int64  `json:"revision"`
	Confirmed bool   `json:"confirmed"` // the other gateways use this revision
	Tries     int    `json:"tries"`
	Reason    string `json:"reason"`
}

// Folder keeps the site's settings in a gateway's data folder, and applies them to its configuration. It allows
// concurrent calls.
type Folder struct {
	data  string
	check func(config.Config) error // a further check of a configuration with a new document

	mu      sync.Mutex
	state   State
	lock    io.Closer     // nil before there are settings
	running config.Config // with which this process was started
}

// ErrInUse is the error of Open if another process uses the folder.
var ErrInUse = vfs.ErrLocked

// Open reads the settings that a gateway has stored. They may belong to a process that was just killed.
func Open(data string, check func(config.Config) error) (*Folder, error) {
	f := &Folder{data: data, check: check}
	text, err := os.ReadFile(f.path(stateFile))
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err == nil {
		err = f.takeLock()
	}
	if err == nil && json.Unmarshal(text, &f.state) != nil {
		f.state, err = f.recoverState()
	}
	if err != nil {
		return nil, fmt.Errorf("the site's settings can't be read: %w", err)
	}
	return f, nil
}

// Read returns c with the site's settings that its gateway has used last. It changes nothing, and the gateway may be running.
func Read(c config.Config) (config.Config, error) {
	file := filepath.Join(c.Gateway.Data, filesDir, textFile)
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	return c.WithSettings(file)
}

// HasFile reports whether path is a file of the site's settings in the data folder.
func HasFile(data, path string) bool {
	return path != "" && sys.SameFile(filepath.Join(data, filesDir), filepath.Dir(path))
}

// Path returns the file that has the settings.
func (f *Folder) Path() string { return f.path(stateFile) }

// recoverState returns a state for the files that are in effect, or that were before a trial. It replaces a damaged
// stateFile, so that the gateway can start. The document has revision 0, so the site's settings replace it.
func (f *Folder) recoverState() (State, error) {
	for _, dir := range []string{formerDir, filesDir} {
		entries, err := os.ReadDir(f.path(dir))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		d := &Document{Files: map[string]File{}}
		for _, e := range entries {
			content, readErr := os.ReadFile(filepath.Join(f.path(dir), e.Name()))
			err = errors.Join(err, readErr)
			d.Files[e.Name()] = NewFile(content)
		}
		d.Text = string(d.Files[textFile].Content)
		delete(d.Files, textFile)
		return State{Current: d}, err
	}
	return State{}, nil
}

func (f *Folder) path(name string) string { return filepath.Join(f.data, name) }

// takeLock keeps another process from changing the settings. That process would take the trial of this one for ended.
func (f *Folder) takeLock() (err error) {
	if f.lock == nil {
		f.lock, err = vfs.OS.Lock(f.path(lockFile))
	}
	return err
}

// State returns the stored state. Do not change the documents.
func (f *Folder) State() State {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state
}

// save stores a new state.
func (f *Folder) save(s State) error {
	text, err := json.Marshal(&s)
	if err == nil {
		err = f.takeLock()
	}
	if err == nil {
		err = atomicfile.WriteBytes(f.path(stateFile), text)
	}
	if err != nil {
		return fmt.Errorf("the site's settings can't be stored: %w", err)
	}
	f.state = s
	return nil
}

// saveOrRefuse stores a new state. If that fails, no trial begins, since a crash would not end it. The gateway starts with
// its former settings.
func (f *Folder) saveOrRefuse(s State) {
	if err := f.save(s); err != nil {
		if s.Trial != nil {
			s.refuse(err.Error())
		}
		f.state = s
	}
}

// Start returns the configuration for a gateway that starts: c with the site's settings. If the last process ended during a
// trial, these are the former ones.
func (f *Folder) Start(c config.Config) (config.Config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.state
	if s.Trial != nil {
		if s.Started {
			s.refuse(endedEarly)
		}
		s.Started = s.Trial != nil
		f.saveOrRefuse(s)
	}
	next, err := f.install(c)
	if err != nil && f.state.Trial != nil {
		s = f.state
		s.refuse(err.Error())
		f.saveOrRefuse(s)
		next, err = f.install(c)
	}
	f.running = next
	return next, err
}

// Reload returns c with the site's settings in effect.
func (f *Folder) Reload(c config.Config) (config.Config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.install(c)
}

// InEffect returns the document that the gateway runs, or nil.
func (s State) InEffect() *Document { return cmp.Or(s.Trial, s.Current) }

// install writes the files of the document in effect, and returns c with it. Files that have not changed are not
// written again: the gateway would read them again.
func (f *Folder) install(c config.Config) (config.Config, error) {
	d := f.state.InEffect()
	if d == nil {
		return c, nil
	}
	if err := d.write(f.path(filesDir), ""); err != nil && f.useFormer(d) != nil {
		return c, err
	}
	return c.WithSettings(filepath.Join(f.path(filesDir), textFile))
}

// useFormer replaces the files by those that Begin has kept, if they belong to d. It also works on a full disk.
func (f *Folder) useFormer(d *Document) error {
	if err := d.write(f.path(formerDir), ""); err != nil { // writes nothing if they are the same
		return err
	}
	if err := os.RemoveAll(f.path(filesDir)); err != nil {
		return err
	}
	return os.Rename(f.path(formerDir), f.path(filesDir))
}

// write writes the document's text and files into a folder, and removes other files there. Files that are the same in the
// folder like get the same modification time.
func (d *Document) write(dir, like string) error {
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	contents := map[string][]byte{textFile: []byte(d.Text)}
	for name, file := range d.Files {
		contents[name] = file.Content
	}
	for name, content := range contents {
		path := filepath.Join(dir, name)
		if has, err := os.ReadFile(path); err == nil && string(has) == string(content) {
			continue
		}
		if err := atomicfile.WriteBytes(path, content); err != nil {
			return err
		}
		old := filepath.Join(like, name)
		if has, err := os.ReadFile(old); like != "" && err == nil && string(has) == string(content) {
			if info, err := os.Stat(old); err == nil {
				_ = os.Chtimes(path, info.ModTime(), info.ModTime()) // otherwise a restart that is not needed
			}
		}
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if _, isUsed := contents[e.Name()]; !isUsed {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// Validate returns the configuration that this gateway would have with a document, and its errors.
func (f *Folder) Validate(d *Document) (config.Config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.try(d)
}

// try is Validate. A nil document stands for none.
func (f *Folder) try(d *Document) (next config.Config, err error) {
	defer os.RemoveAll(f.path(trialDir))
	path := ""
	if d != nil {
		if err := d.write(f.path(trialDir), f.path(filesDir)); err != nil {
			return next, err
		}
		path = filepath.Join(f.path(trialDir), textFile)
	}
	if next, err = f.running.WithSettings(path); err == nil {
		err = f.check(next)
	}
	next.MoveFiles(f.path(trialDir), f.path(filesDir))
	return next, err
}

// needsRestart reports whether this process can't change to a configuration while it runs.
func (f *Folder) needsRestart(next *config.Config) bool {
	return slices.ContainsFunc(f.running.Changes(next), func(key string) bool { return key != hotKey })
}

// Begin starts the trial of a document. If needsRestart is true, the next process runs it. Otherwise the gateway has to
// read its configuration again.
func (f *Folder) Begin(d *Document) (needsRestart bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	next, err := f.try(d)
	if err != nil {
		return false, err
	}
	s := f.state
	if s.Current != nil {
		if err := s.Current.write(f.path(formerDir), f.path(filesDir)); err != nil {
			return false, err
		}
	}
	// A wrong certificate shows only in a new connection, and the operator could not correct it afterwards.
	hasNewFiles := !maps.EqualFunc(d.Files, cmp.Or(s.Current, new(Document)).Files, isSameFile)
	needsRestart = f.needsRestart(&next) || d.Derived != nil && !d.Confirmed && hasNewFiles
	s.Trial, s.Started = d, !needsRestart
	return needsRestart, f.save(s)
}

// Accept ends the trial: the gateway keeps the document.
func (f *Folder) Accept(confirmed *Document) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.save(State{Current: confirmed}); err != nil {
		return err
	}
	return os.RemoveAll(f.path(formerDir))
}

// Refuse ends the trial: the gateway returns to its former settings, as after Begin. If no trial runs, Refuse notes that d
// can't be used here.
func (f *Folder) Refuse(d *Document, reason string) (needsRestart bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.state
	wasRunning := s.Trial != nil
	if !wasRunning {
		s.Trial = d
	}
	s.refuse(reason)
	err = f.save(s)
	if !wasRunning {
		return false, err
	}
	f.state = s // also if the disk is full: the next process ends the stored trial
	next, err := f.try(s.Current)
	return err != nil || f.needsRestart(&next), nil
}

// refuse ends the trial with a reason.
func (s *State) refuse(reason string) {
	d := s.Trial
	tries := 1
	if r := s.Refused; r != nil && r.Site == d.Site && r.Revision == d.Revision && r.Confirmed == d.Confirmed {
		tries += r.Tries
	}
	s.Refused = &Refusal{d.Site, d.Revision, d.Confirmed, tries, reason}
	s.Trial, s.Started = nil, false
}
