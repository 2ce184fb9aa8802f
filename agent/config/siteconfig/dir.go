package siteconfig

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
	"strings"
	"sync"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/sys"
	"cistern/segstore/vfs"
)

// Names in the data directory. They are part of the on-disk format.
const (
	stateFile       = "site-config.json" // the source of truth; the others are derived from it
	lockFile        = "site-config.lock"
	filesDir        = config.SiteConfigDir
	candidateDir    = "site-config.new"
	previousDir     = config.CommittedConfigDir // kept so that a rollback needs no free space
	textFile        = config.SiteConfigFile
	hotReloadOption = "log.level"
	reasonExited    = "the gateway stopped during the rollout"
)

// Dir stores the site config in a gateway's data directory and applies it to the gateway's configuration. It
// is safe for concurrent use.
type Dir struct {
	data  string
	check func(config.Config) error // extra validation of the configuration that a new document produces

	mu      sync.Mutex
	state   configdata.State
	lock    io.Closer     // nil until there is a site config
	running config.Config // the configuration that this process started with
	layers  config.Layers // of the configuration in effect
	ignored []string

	rolledBack *configdata.Document // see RolledBackAtStart
	loadErr    error                // see LoadError
}

// ErrInUse is returned by Open if another process is using the directory.
var ErrInUse = vfs.ErrLocked

// Open reads a gateway's stored site config, which may have been left by a process that was just killed.
func Open(data string, check func(config.Config) error) (*Dir, error) {
	f := &Dir{data: data, check: check}
	text, err := os.ReadFile(f.path(stateFile))
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(filepath.Join(f.path(filesDir), textFile)); err != nil {
			return f, nil
		}
		err = nil // use recoverState, since without the site config the gateway might have no ACL
	}
	if err == nil {
		err = f.acquireLock()
	}
	if err == nil && json.Unmarshal(text, &f.state) != nil {
		f.state, err = f.recoverState()
	}
	if err != nil {
		return nil, fmt.Errorf("the site config can't be read: %w", err)
	}
	return f, nil
}

// HasFile reports whether path is a site config file in the data directory.
func HasFile(data, path string) bool {
	return path != "" && sys.SameFile(filepath.Join(data, filesDir), filepath.Dir(path))
}

// Pattern returns a shell pattern for all files of the site config.
func (f *Dir) Pattern() string { return f.path(filesDir) + "*" }

// recoverState rebuilds the state from the files that are in effect, or that were before the current rollout,
// so that the gateway can start when stateFile is damaged. The recovered document has revision 0, so any site
// config supersedes it.
func (f *Dir) recoverState() (configdata.State, error) {
	for _, dir := range []string{previousDir, filesDir} {
		entries, err := os.ReadDir(f.path(dir))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		d := &configdata.Document{Files: map[string]configdata.File{}}
		for _, e := range entries {
			content, readErr := os.ReadFile(filepath.Join(f.path(dir), e.Name()))
			err = errors.Join(err, readErr)
			d.Files[e.Name()] = configdata.NewFile(content)
		}
		d.Text = string(d.Files[textFile].Content)
		delete(d.Files, textFile)
		return configdata.State{Current: d}, err
	}
	return configdata.State{}, nil
}

func (f *Dir) path(name string) string { return filepath.Join(f.data, name) }

// acquireLock keeps other processes from changing the site config. They would assume that this process had died
// during its rollout.
func (f *Dir) acquireLock() (err error) {
	if f.lock == nil {
		f.lock, err = vfs.OS.Lock(f.path(lockFile))
	}
	return err
}

// State returns the stored state. The caller must not modify the documents.
func (f *Dir) State() configdata.State {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state
}

// save stores a new state.
func (f *Dir) save(s configdata.State) error {
	text, err := json.Marshal(&s)
	if err == nil {
		err = f.acquireLock()
	}
	if err == nil {
		err = atomicfile.WriteBytes(f.path(stateFile), text)
	}
	if err != nil {
		return fmt.Errorf("the site config can't be stored: %w", err)
	}
	f.state = s
	return nil
}

// saveOrReject stores a new state. If that fails, it abandons any rollout, because a crash would not roll it
// back, and the gateway starts with its previous config.
func (f *Dir) saveOrReject(s configdata.State) {
	if err := f.save(s); err != nil {
		if s.Candidate != nil {
			reject(&s, err.Error())
		}
		f.state = s
	}
}

// Start returns the effective configuration for a gateway that is starting. If the previous process exited
// during a rollout, Start first rolls it back.
func (f *Dir) Start(c config.Sources) (config.Config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.allowRetry()
	s := f.state
	if s.Candidate != nil {
		if s.Started {
			f.rolledBack = s.Candidate
			reject(&s, reasonExited)
		}
		s.Started = s.Candidate != nil
		f.saveOrReject(s)
	}
	next, err := f.install(c)
	if err != nil && f.state.Candidate != nil {
		s = f.state
		f.rolledBack = f.state.Candidate
		reject(&s, err.Error())
		f.saveOrReject(s)
		next, err = f.install(c)
	}
	if err != nil && f.state.Current != nil {
		if local, localErr := c.Local(); localErr == nil && local.IsSite() {
			f.loadErr = fmt.Errorf("revision %d: %w", f.state.Current.Revision, err)
			// The site config may name another cluster or topic, so the other gateways drain for this one.
			defaults := config.Default()
			local.Uplink = defaults.Uplink
			local.Downlink = defaults.Downlink
			next = local
			err = nil
		}
	}
	f.running = next
	f.layers = next.Layers()
	f.ignored = next.Ignored()
	return next, err
}

// LoadError returns the reason that Start could not load the current site config, or nil. A member of a site
// then runs with only its local config, because the others need its vote and its replicas. It must admit no clients.
func (f *Dir) LoadError() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.loadErr
}

// allowRetry gives a committed document that was rejected here another try at startup, since the operator may
// have fixed the local config or the environment.
func (f *Dir) allowRetry() {
	s := f.state
	if s.Candidate != nil || s.Rejected == nil || !s.Rejected.Committed {
		return
	}
	r := *s.Rejected
	if !r.Restarts {
		r.Tries = min(r.Tries, configdata.MaxTries-1)
	}
	r.Restarts = false
	s.Rejected = &r
	f.saveOrReject(s)
}

// RolledBackAtStart returns the document that Start rolled back, or nil.
func (f *Dir) RolledBackAtStart() *configdata.Document {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.rolledBack
}

// Reload returns the effective configuration that the gateway would have if it restarted now, without a rollback.
func (f *Dir) Reload() (config.Config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	c, err := f.install(f.running.Sources())
	if err != nil {
		return c, err
	}
	f.layers.Site = c.Layers().Site // a site config change triggers its own restart if it needs one
	f.ignored = c.Ignored()
	if !f.needsRestart(&c) {
		f.layers = c.Layers()
	}
	return c, nil
}

// Ignored returns config.Config.Ignored for the site config in effect.
func (f *Dir) Ignored() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.ignored
}

// Layers returns the inputs of the configuration in effect.
func (f *Dir) Layers() config.Layers {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.layers
}

// install writes the files of the document in effect and returns the resulting configuration. It does not
// rewrite unchanged files, which would make the gateway reload them. Afterward, config.CommittedSiteConfig
// finds State.Current.
func (f *Dir) install(c config.Sources) (config.Config, error) {
	d := f.state.InEffect()
	if d == nil {
		if err := errors.Join(f.removeDir(filesDir), f.removeDir(previousDir)); err != nil {
			return config.Config{}, err
		}
		return c.Local()
	}
	if err := writeDocument(d, f.path(filesDir), ""); err != nil && f.usePrevious(d) != nil {
		return config.Config{}, err
	}
	if f.state.Candidate == nil {
		if err := f.removeDir(previousDir); err != nil {
			return config.Config{}, err
		}
	}
	return c.WithSiteConfig(filepath.Join(f.path(filesDir), textFile), f.state.Candidate == nil)
}

// removeDir removes a subdirectory of the data directory. A missing or unreadable data directory is not an
// error here, because the journal reports it more clearly.
func (f *Dir) removeDir(name string) error {
	if _, err := os.Lstat(f.path(name)); err != nil {
		return nil
	}
	return os.RemoveAll(f.path(name))
}

// usePrevious restores the files that Begin saved, provided that they belong to d. It works even on a full
// disk.
func (f *Dir) usePrevious(d *configdata.Document) error {
	if err := writeDocument(d, f.path(previousDir), ""); err != nil { // writes nothing if they match
		return err
	}
	if err := os.RemoveAll(f.path(filesDir)); err != nil {
		return err
	}
	return os.Rename(f.path(previousDir), f.path(filesDir))
}

// writeDocument writes the text and files of d to dir and removes any other files there. A file that has an
// identical copy in the reference directory, the last argument, is given that copy's modification time.
func writeDocument(d *configdata.Document, dir, reference string) error {
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	contents := map[string][]byte{textFile: []byte(d.Text)}
	for name, file := range d.Files {
		contents[name] = file.Content
	}
	for name, content := range contents {
		path := filepath.Join(dir, name)
		if existing, err := os.ReadFile(path); err == nil && string(existing) == string(content) {
			continue
		}
		if err := atomicfile.WriteBytes(path, content); err != nil {
			return err
		}
		old := filepath.Join(reference, name)
		if existing, err := os.ReadFile(old); reference != "" && err == nil && string(existing) == string(content) {
			if info, err := os.Stat(old); err == nil {
				_ = os.Chtimes(path, info.ModTime(), info.ModTime()) // a failure only costs an unnecessary restart
			}
		}
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if _, used := contents[e.Name()]; !used {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// Validate returns the configuration that this gateway would have with d, and any errors in it.
func (f *Dir) Validate(d *configdata.Document) (config.Config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.validateLocked(d)
}

// validateLocked implements Validate. A nil d means no site config.
func (f *Dir) validateLocked(d *configdata.Document) (next config.Config, err error) {
	defer os.RemoveAll(f.path(candidateDir))
	path := ""
	if d != nil {
		if err := writeDocument(d, f.path(candidateDir), f.path(filesDir)); err != nil {
			return next, err
		}
		path = filepath.Join(f.path(candidateDir), textFile)
	}
	if next, err = f.running.Sources().WithSiteConfig(path, d == f.state.Current); err == nil {
		if err = f.check(next); err != nil { // report files by name, which is how the operator knows them
			err = fault.Invalid.Errorf("%s", strings.ReplaceAll(err.Error(), f.path(candidateDir)+string(filepath.Separator), ""))
		}
	}
	next.MoveFiles(f.path(candidateDir), f.path(filesDir))
	return next, err
}

// needsRestart reports whether switching to next requires a restart.
func (f *Dir) needsRestart(next *config.Config) bool {
	return slices.ContainsFunc(f.running.Changes(next), func(key string) bool { return key != hotReloadOption })
}

// Begin starts the rollout of d on this gateway. If needsRestart is true, the next process runs it. Otherwise
// the gateway must reload its configuration. With forceRestart, needsRestart is always true.
func (f *Dir) Begin(d *configdata.Document, forceRestart bool) (needsRestart bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	next, err := f.validateLocked(d)
	if err != nil {
		return false, err
	}
	s := f.state
	if err := writeDocument(cmp.Or(s.Current, new(configdata.Document)), f.path(previousDir), f.path(filesDir)); err != nil {
		return false, err
	}
	// A bad certificate only shows up on a new connection, and by then the operator could no longer reach the
	// site to fix it.
	hasNewFiles := !maps.EqualFunc(d.Files, cmp.Or(s.Current, new(configdata.Document)).Files, configdata.IsSameFile)
	proposedViaUpstream := d.Derived != nil && !d.Committed
	mustReconnect := proposedViaUpstream && hasNewFiles
	needsRestart = forceRestart || mustReconnect || f.needsRestart(&next)
	s.Candidate = d
	s.Started = !needsRestart
	return needsRestart, f.save(s)
}

// Commit ends the rollout and makes the given document the current one.
func (f *Dir) Commit(committed *configdata.Document) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.save(configdata.State{Current: committed}); err != nil {
		return err
	}
	return os.RemoveAll(f.path(previousDir))
}

// Reject ends the rollout and returns to the previous site config. needsRestart has the same meaning as for
// Begin. If no rollout is in progress, Reject only records that d cannot be used here.
func (f *Dir) Reject(d *configdata.Document, reason string) (needsRestart bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.state
	wasRunning := s.Candidate != nil
	if !wasRunning {
		s.Candidate = d
	}
	reject(&s, reason)
	if !wasRunning {
		return false, f.save(s)
	}
	next, err := f.validateLocked(s.Current)
	s.Rejected.Restarts = err != nil || f.needsRestart(&next)
	_ = f.save(s)
	f.state = s // even if the disk is full: the next process rolls back the stored rollout
	return s.Rejected.Restarts, nil
}

// reject ends the rollout in s and records the reason.
func reject(s *configdata.State, reason string) {
	d := s.Candidate
	tries := 1
	r := s.Rejected
	sameRevision := r != nil && r.Site == d.Site && r.Revision == d.Revision
	if sameRevision && r.Committed == d.Committed {
		tries += r.Tries
	}
	s.Rejected = &configdata.Rejection{Site: d.Site, Revision: d.Revision, Committed: d.Committed, Tries: tries, Reason: reason}
	s.Candidate = nil
	s.Started = false
}
