package siteconfig

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/acl"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/sys"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
)

// Names in the data directory. They are part of the on-disk format.
const (
	stateFile    = "site-config.json" // the source of truth; the others are derived from it
	lockFile     = "site-config.lock"
	filesDir     = config.SiteConfigDir
	candidateDir = "site-config.new"
	previousDir  = config.CommittedConfigDir // kept so that a rollback needs no free space
	textFile     = config.SiteConfigFile
	reasonExited = "the gateway stopped during the rollout"
)

// Dir stores the site config in a gateway's data directory and applies it to the gateway's configuration. It
// is safe for concurrent use.
type Dir struct {
	data  string
	check func(config.Config) error // extra validation of the configuration that a new document produces

	mu      sync.Mutex
	state   configdata.State
	lock    io.Closer      // nil until there is a site config
	running config.Config  // the configuration that this process started with
	live    *config.Config // the result of the last Reload, or running
	layers  config.Layers  // of the configuration in effect
	ignored []string

	streams func(name string) (metadata.StreamConfig, bool) // see SetStreams; may be nil

	rolledBack *configdata.Document // see RolledBackAtStart
	loadErr    error                // see LoadError
}

// ErrInUse is returned by Open if another process is using the directory.
var ErrInUse = vfs.ErrLocked

// Open reads a gateway's stored site config, which may have been left by a process that was just killed.
func Open(data string, check func(config.Config) error) (*Dir, error) {
	f := &Dir{data: data, check: check}
	f.live = &f.running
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

// DisplayName returns the name of a file in a site config, also a proposed one, as the operator knows it. It returns
// other paths unchanged.
func DisplayName(data, path string) string {
	if dir := filepath.Dir(path); dir == filepath.Join(data, filesDir) || dir == filepath.Join(data, candidateDir) {
		return filepath.Base(path)
	}
	return path
}

// Pattern returns a shell pattern for all files of the site config.
func (d *Dir) Pattern() string { return d.path(filesDir) + "*" }

// recoverState rebuilds the state from the files that are in effect, or that were before the current rollout,
// so that the gateway can start when stateFile is damaged. The recovered document has revision 0, so any site
// config supersedes it.
func (d *Dir) recoverState() (configdata.State, error) {
	for _, dir := range []string{previousDir, filesDir} {
		entries, err := os.ReadDir(d.path(dir))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		doc := &configdata.Document{Files: map[string]configdata.File{}}
		for _, e := range entries {
			content, readErr := os.ReadFile(filepath.Join(d.path(dir), e.Name()))
			err = errors.Join(err, readErr)
			doc.Files[e.Name()] = configdata.NewFile(content)
		}
		doc.Text = string(doc.Files[textFile].Content)
		delete(doc.Files, textFile)
		return configdata.State{Current: doc}, err
	}
	return configdata.State{}, nil
}

func (d *Dir) path(name string) string { return filepath.Join(d.data, name) }

// acquireLock keeps other processes from changing the site config. They would assume that this process had died
// during its rollout.
func (d *Dir) acquireLock() (err error) {
	if d.lock == nil {
		d.lock, err = vfs.OS.Lock(d.path(lockFile))
	}
	return err
}

// State returns the stored state. The caller must not modify the documents.
func (d *Dir) State() configdata.State {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state
}

// save stores a new state.
func (d *Dir) save(s configdata.State) error {
	text, err := json.Marshal(&s)
	if err == nil {
		err = d.acquireLock()
	}
	if err == nil {
		err = atomicfile.WriteBytes(d.path(stateFile), text)
	}
	if err != nil {
		return fmt.Errorf("the site config can't be stored: %w", err)
	}
	d.state = s
	return nil
}

// saveOrReject stores a new state. If that fails, it abandons any rollout, because a crash would not roll it
// back, and the gateway starts with its previous config.
func (d *Dir) saveOrReject(s configdata.State) {
	if err := d.save(s); err != nil {
		if s.Candidate != nil {
			reject(&s, err.Error())
		}
		d.state = s
	}
}

// Start returns the effective configuration for a gateway that is starting. If the previous process exited
// during a rollout, Start first rolls it back.
func (d *Dir) Start(c config.Sources) (config.Config, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.allowRetry()
	s := d.state
	if s.Candidate != nil {
		if s.Started {
			d.rolledBack = s.Candidate
			reject(&s, reasonExited)
		}
		s.Started = s.Candidate != nil
		d.saveOrReject(s)
	}
	next, err := d.install(c)
	if err != nil && d.state.Candidate != nil {
		s = d.state
		d.rolledBack = d.state.Candidate
		reject(&s, err.Error())
		d.saveOrReject(s)
		next, err = d.install(c)
	}
	if err != nil && d.state.Current != nil {
		if local, localErr := c.Local(); localErr == nil && local.IsSite() {
			d.loadErr = fmt.Errorf("revision %d: %w", d.state.Current.Revision, err)
			// The site config may name another cluster or topic, so the other gateways drain for this one.
			defaults := config.Default()
			local.Uplink = defaults.Uplink
			local.Downlink = defaults.Downlink
			next = local
			err = nil
		}
	}
	if err == nil && d.loadErr == nil {
		d.loadErr = d.checkACLs(&next)
	}
	d.running = next
	d.layers = next.Layers()
	d.ignored = next.Ignored()
	return next, err
}

// checkACLs returns the error of an invalid ACL in the site config, which an earlier version may have accepted.
func (d *Dir) checkACLs(c *config.Config) error {
	for _, path := range c.MQTT.ACLFiles() {
		if !HasFile(d.data, path) {
			continue
		}
		if err := acl.Open(path).Problem(); err != nil {
			return err
		}
	}
	return nil
}

// LoadError returns the reason that Start could not load the current site config, or nil. A member of a site
// then runs with only its local config, because the others need its vote and its replicas. If only an ACL is invalid, any
// gateway runs with the site config, so that the operator can send a corrected one. In both cases it must admit no clients.
func (d *Dir) LoadError() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.loadErr
}

// allowRetry gives a committed document that was rejected here another try at startup, since the operator may
// have fixed the local config or the environment.
func (d *Dir) allowRetry() {
	s := d.state
	if s.Candidate != nil || s.Rejected == nil || !s.Rejected.Committed {
		return
	}
	r := *s.Rejected
	if !r.Restarts {
		r.Tries = min(r.Tries, configdata.MaxTries-1)
	}
	r.Restarts = false
	s.Rejected = &r
	d.saveOrReject(s)
}

// RolledBackAtStart returns the document that Start rolled back, or nil.
func (d *Dir) RolledBackAtStart() *configdata.Document {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rolledBack
}

// Reload reads the local config again, and returns the configuration to run with from now on: the one from Start, with the
// live options of a restart now. [Dir.Layers] then lists the other changes. After an error, nothing has changed.
func (d *Dir) Reload() (*config.Config, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	next, err := d.install(d.running.Sources())
	if err == nil {
		err = d.check(next)
	}
	if err != nil {
		return nil, err
	}
	d.layers = next.Layers()
	d.layers.NeedsRestart = d.inUse(&next).NeedsRestart(&next)
	d.ignored = next.Ignored()
	d.live = d.inUse(&next).WithLive(&next)
	return d.live, nil
}

// SetStreams gives the Dir the streams that the gateway has, whether or not they are declared. streams must not use the Dir.
func (d *Dir) SetStreams(streams func(name string) (metadata.StreamConfig, bool)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.streams = streams
}

// inUse returns what the gateway runs with, for a comparison with next. d.mu must be held.
func (d *Dir) inUse(next *config.Config) *config.Config {
	if d.streams == nil {
		return d.live
	}
	return d.live.WithExisting(next, d.streams)
}

// Ignored returns config.Config.Ignored for the site config in effect.
func (d *Dir) Ignored() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ignored
}

// Layers returns the inputs of the configuration in effect.
func (d *Dir) Layers() config.Layers {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.layers
}

// LayersWithEdits is like Layers, but NeedsRestart also covers the edits that have not been reloaded.
func (d *Dir) LayersWithEdits() config.Layers {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := d.layers
	if next, err := d.load(d.running.Sources()); err == nil {
		l.NeedsRestart = d.inUse(&next).NeedsRestart(&next)
	}
	return l
}

// install writes the files of the document in effect and returns the resulting configuration. It does not
// rewrite unchanged files, which would make the gateway reload them. Afterward, config.CommittedSiteConfig
// finds State.Current.
func (d *Dir) install(c config.Sources) (config.Config, error) {
	doc := d.state.InEffect()
	if doc == nil {
		if err := errors.Join(d.removeDir(filesDir), d.removeDir(previousDir)); err != nil {
			return config.Config{}, err
		}
		return d.load(c)
	}
	if err := writeDocument(doc, d.path(filesDir), ""); err != nil && d.usePrevious(doc) != nil {
		return config.Config{}, err
	}
	if d.state.Candidate == nil {
		if err := d.removeDir(previousDir); err != nil {
			return config.Config{}, err
		}
	}
	return d.load(c)
}

// load returns the configuration that results from c and the installed document.
func (d *Dir) load(c config.Sources) (config.Config, error) {
	if d.state.InEffect() == nil {
		return c.Local()
	}
	return c.WithSiteConfig(filepath.Join(d.path(filesDir), textFile), d.state.Candidate == nil)
}

// removeDir removes a subdirectory of the data directory. A missing or unreadable data directory is not an
// error here, because the journal reports it more clearly.
func (d *Dir) removeDir(name string) error {
	if _, err := os.Lstat(d.path(name)); err != nil {
		return nil
	}
	return os.RemoveAll(d.path(name))
}

// usePrevious restores the files that Begin saved, provided that they belong to doc. It works even on a full
// disk.
func (d *Dir) usePrevious(doc *configdata.Document) error {
	if err := writeDocument(doc, d.path(previousDir), ""); err != nil { // writes nothing if they match
		return err
	}
	if err := os.RemoveAll(d.path(filesDir)); err != nil {
		return err
	}
	return os.Rename(d.path(previousDir), d.path(filesDir))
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

// Validate returns the configuration that this gateway would have with doc, and any errors in it.
func (d *Dir) Validate(doc *configdata.Document) (config.Config, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.validateLocked(doc, nil)
}

// Inspect is like Validate, and calls look with a valid configuration while the files that it names exist.
func (d *Dir) Inspect(doc *configdata.Document, look func(*config.Config)) (config.Config, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.validateLocked(doc, look)
}

// validateLocked implements Inspect. A nil doc means no site config, and look may be nil.
func (d *Dir) validateLocked(doc *configdata.Document, look func(*config.Config)) (next config.Config, err error) {
	defer os.RemoveAll(d.path(candidateDir))
	path := ""
	if doc != nil {
		if err := writeDocument(doc, d.path(candidateDir), d.path(filesDir)); err != nil {
			return next, err
		}
		path = filepath.Join(d.path(candidateDir), textFile)
	}
	if next, err = d.running.Sources().WithSiteConfig(path, doc == d.state.Current); err == nil {
		if err = d.check(next); err != nil { // report files by name, which is how the operator knows them
			err = fault.Invalid.Errorf("%s", strings.ReplaceAll(err.Error(), d.path(candidateDir)+string(filepath.Separator), ""))
		}
	}
	if err == nil && look != nil {
		look(&next)
	}
	next.MoveFiles(d.path(candidateDir), d.path(filesDir))
	return next, err
}

// Begin starts the rollout of doc on this gateway. If needsRestart is true, the next process runs it. Otherwise
// the gateway must reload its configuration. With forceRestart, needsRestart is always true.
func (d *Dir) Begin(doc *configdata.Document, forceRestart bool) (needsRestart bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	next, err := d.validateLocked(doc, nil)
	if err != nil {
		return false, err
	}
	s := d.state
	if err := writeDocument(cmp.Or(s.Current, new(configdata.Document)), d.path(previousDir), d.path(filesDir)); err != nil {
		return false, err
	}
	// A bad certificate only shows up on a new connection, and after a change through Kafka, the operator could then no
	// longer reach the site to fix it. A gateway that has missed a committed change must not keep an outdated file for a moment,
	// and a reload reads only those of live options at once.
	hasNewFiles := slices.ContainsFunc(d.newFiles(doc, &next), func(option string) bool { return !config.IsLive(option) })
	mustReconnect := hasNewFiles && (doc.Derived != nil || doc.Committed)
	needsRestart = forceRestart || mustReconnect || len(d.inUse(&next).NeedsRestart(&next)) > 0
	s.Candidate = doc
	s.Started = !needsRestart
	return needsRestart, d.save(s)
}

// newFiles returns the options that name a file which doc adds or changes. next is the configuration with doc.
func (d *Dir) newFiles(doc *configdata.Document, next *config.Config) (options []string) {
	current := cmp.Or(d.state.Current, new(configdata.Document))
	for _, f := range next.Files() {
		name := filepath.Base(f.Path)
		if filepath.Dir(f.Path) == d.path(filesDir) && !configdata.IsSameFile(doc.Files[name], current.Files[name]) {
			options = append(options, f.Key)
		}
	}
	return options
}

// Changes returns the options whose value or file would change on this gateway with doc, as config.Config.Changes names them.
// next is the result of Validate.
func (d *Dir) Changes(doc *configdata.Document, next *config.Config) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return append(d.live.Changes(next), d.newFiles(doc, next)...)
}

// Commit ends the rollout and makes the given document the current one.
func (d *Dir) Commit(committed *configdata.Document) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.save(configdata.State{Current: committed}); err != nil {
		return err
	}
	return os.RemoveAll(d.path(previousDir))
}

// Reject ends the rollout and returns to the previous site config. needsRestart has the same meaning as for
// Begin. If no rollout is in progress, Reject only records that doc cannot be used here.
func (d *Dir) Reject(doc *configdata.Document, reason string) (needsRestart bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.state
	wasRunning := s.Candidate != nil
	if !wasRunning {
		s.Candidate = doc
	}
	reject(&s, reason)
	if !wasRunning {
		return false, d.save(s)
	}
	next, err := d.validateLocked(s.Current, nil)
	s.Rejected.Restarts = err != nil || len(d.inUse(&next).NeedsRestart(&next)) > 0
	_ = d.save(s)
	d.state = s // even if the disk is full: the next process rolls back the stored rollout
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
