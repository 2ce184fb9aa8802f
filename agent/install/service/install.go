package service

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/sys"
	"cistern/segstore"
)

// Change is a set of files to install in the service's config directory.
type Change struct {
	Name  string            // identifies the change for Undo, such as site-join
	Files map[string][]byte // by relative path, such as cistern.toml or certs/ca.pem
	// Ignores reports whether an error will be gone by the time the service starts, such as a port that
	// another process still holds. It may be nil.
	Ignores func(error) bool
}

// StartErrors lists the reasons the service cannot start. Any [*fault.Hinted] among them includes a hint.
type StartErrors []error

func (e StartErrors) Error() string {
	return "the service can't start with this configuration:" + e.List()
}

// List returns the errors and their hints. Each starts a new, indented line.
func (e StartErrors) List() (list string) {
	for _, one := range e {
		list += "\n  " + one.Error()
		if start, ok := errors.AsType[*fault.Hinted](one); ok {
			list += "\n    " + start.Hint
		}
	}
	return list
}

// ReadFile reads the named file in dir. It does not follow symlinks that lead out of dir.
func ReadFile(dir, name string) ([]byte, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return root.ReadFile(name)
}

// Validate checks whether the service could start after a change, without changing anything. Like Stage, it
// returns the resulting configuration. It returns [configdata.Errors], [StartErrors] or an error from
// check.Config. The files may come from another gateway, so the check runs with the service user's
// permissions.
func (s *Service) Validate(change Change) (config.Config, error) {
	// That user may not have access to root's $TMPDIR.
	return stage("/tmp", s.Dir, change.Files, func(c config.Config, staged string) error {
		if err := grantGroupRead(staged, s.gid); err != nil {
			return err
		}
		_, errs := s.check(c, staged)
		errs = slices.DeleteFunc(errs, func(err error) bool {
			return errors.Is(err, errLowPort) || (change.Ignores != nil && change.Ignores(err))
		})
		if len(errs) > 0 {
			return StartErrors(errs)
		}
		return s.AsUser(func() error { return checkStaged(c, s.Dir, staged) })
	})
}

// grantGroupRead makes a new directory and its files readable by the group gid.
func grantGroupRead(dir string, gid int) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		mode := fileMode
		if entry.IsDir() {
			mode = dirMode
		}
		return errors.Join(os.Lchown(path, 0, gid), os.Chmod(path, mode))
	})
}

// File modes in the service's directory. Everything in it belongs to root and the service's group.
const fileMode, dirMode fs.FileMode = 0o640, 0o750

// Stage returns the configuration that dir would have with the new files. It checks the configuration with
// check.Config and then with try, and returns the first error. The new files are in the temporary directory
// staged while try runs, and their paths are invalid afterward.
func Stage(dir string, files map[string][]byte, try func(c config.Config, staged string) error) (config.Config, error) {
	return stage("", dir, files, func(c config.Config, staged string) error {
		user := privdrop.Find(c.Gateway.Data)
		if user != nil { // the user must be able to read the new files, as it will be in dir
			if err := grantGroupRead(staged, user.GID); err != nil {
				return err
			}
		}
		if err := user.Do(func() error { return checkStaged(c, dir, staged) }); err != nil {
			return err
		}
		return try(c, staged)
	})
}

// checkStaged runs check.Config on the effective configuration and reports errors with the files' final paths.
// The gateway can write to its site config, so call it with the gateway user's permissions.
func checkStaged(c config.Config, dir, staged string) error {
	if err := segstore.CheckFormat(c.Gateway.Data); err != nil {
		return err
	}
	site, err := config.CommittedSiteConfig(c.Gateway.Data)
	if site != "" {
		c, err = config.LoadStaged(dir, staged, site)
	}
	if err != nil {
		return err
	}
	if _, err := check.Config(c); err != nil {
		return errors.New(strings.ReplaceAll(err.Error(), staged, dir))
	}
	return nil
}

// stage is like Stage but does not call check.Config. It creates the temporary directory in parent, or in the
// default location if parent is "".
func stage(parent, dir string, files map[string][]byte, try func(c config.Config, staged string) error) (config.Config, error) {
	staged, err := os.MkdirTemp(parent, "cistern-")
	if err != nil {
		return config.Config{}, err
	}
	defer os.RemoveAll(staged)
	for name, content := range files {
		if !filepath.IsLocal(name) {
			return config.Config{}, fmt.Errorf("%q is not a file in %s", name, dir)
		}
		path := filepath.Join(staged, name)
		if err := errors.Join(atomicfile.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)); err != nil {
			return config.Config{}, err
		}
	}
	c, err := config.LoadStaged(dir, staged, "")
	if err != nil {
		return c, err
	}
	return c, try(c, staged)
}

// savedFile is a file as it was before a change.
type savedFile struct {
	Name    string      `json:"name"`
	Exists  bool        `json:"exists"`
	Content []byte      `json:"content"`
	Mode    fs.FileMode `json:"mode"`
	UID     int         `json:"uid"`
	GID     int         `json:"gid"`
}

// backup is the state before a change.
type backup struct {
	Files    []savedFile `json:"files"`
	LowPorts bool        `json:"low_ports"` // the change added lowPortsFile
}

// BackupDir holds a file for each change that can be undone. Only root can read it.
const BackupDir = "/var/backups/cistern"

func (s *Service) backupPath(name string) string { return s.Path(BackupDir + "/" + name + ".json") }

// Install checks a change with [Service.Validate] and writes its files, owned by root and readable by the
// service's group. If the configuration uses a port below 1024, the service is given permission to bind to
// it. On an error nothing is changed.
//
// The replaced files are backed up for Undo, overwriting the backup of any earlier change with the same name.
// Install requires root and does not restart the service.
func (s *Service) Install(change Change) error {
	c, err := s.Validate(change)
	if err != nil {
		return err
	}
	dir, err := os.OpenRoot(s.Dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	before := backup{LowPorts: len(s.checkLowPorts(&c)) > 0}
	var files []savedFile
	for _, name := range slices.Sorted(maps.Keys(change.Files)) {
		old, err := readSavedFile(dir, name)
		if err != nil {
			return fmt.Errorf("%s: %w", s.Dir, err)
		}
		before.Files = append(before.Files, old)
		f := savedFile{name, true, change.Files[name], fileMode, 0, s.gid}
		if name == config.MainFile {
			f.Mode = 0o644 // as in the package; it holds no secrets
		}
		files = append(files, f)
	}
	if err := s.SaveBackup(change.Name, before); err != nil {
		return err
	}
	err = s.writeFiles(dir, files)
	if err == nil && before.LowPorts {
		err = s.allowLowPorts(true)
	}
	if err != nil {
		return errors.Join(err, s.Undo(change.Name))
	}
	return nil
}

// SaveBackup saves a value as JSON in BackupDir.
func (s *Service) SaveBackup(name string, value any) error {
	if err := errors.Join(atomicfile.MkdirAll(filepath.Dir(s.Path(BackupDir)), 0o755), atomicfile.MkdirAll(s.Path(BackupDir), 0o700)); err != nil {
		return err
	}
	return atomicfile.WriteJSON(s.backupPath(name), value)
}

// LoadBackup reads a value saved by [Service.SaveBackup]. It returns [fs.ErrNotExist] if there is none.
func (s *Service) LoadBackup(name string, value any) error {
	return atomicfile.ReadJSON(s.backupPath(name), value)
}

// DeleteBackup deletes a value saved by [Service.SaveBackup]. If name is the name of a change, the change can no longer
// be undone.
func (s *Service) DeleteBackup(name string) error { return os.RemoveAll(s.backupPath(name)) }

// Undo restores the files that the named change replaced and deletes those it added. It does not restart the
// service. It returns [fs.ErrNotExist] if there is no such change.
func (s *Service) Undo(name string) error {
	var before backup
	if err := s.LoadBackup(name, &before); err != nil {
		return err
	}
	dir, err := os.OpenRoot(s.Dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	err = s.writeFiles(dir, before.Files)
	if err == nil && before.LowPorts {
		err = s.allowLowPorts(false)
	}
	if err != nil {
		return err
	}
	return s.DeleteBackup(name)
}

func readSavedFile(dir *os.Root, name string) (savedFile, error) {
	info, err := dir.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return savedFile{Name: name}, nil
	}
	if err != nil {
		return savedFile{}, err
	}
	if !info.Mode().IsRegular() {
		return savedFile{}, fmt.Errorf("%s is not a file", name)
	}
	content, err := dir.ReadFile(name)
	stat, _ := sys.StatOf(info)
	return savedFile{name, true, content, info.Mode().Perm(), stat.UID, stat.GID}, err
}

// writeFiles writes or deletes files. The config file is written after the files it references and before any
// are deleted, so that the service can still start after a power failure.
func (s *Service) writeFiles(dir *os.Root, files []savedFile) error {
	rank := func(f savedFile) int {
		return slices.Index([]bool{f.Exists && f.Name != config.MainFile, f.Exists, true}, true)
	}
	for _, f := range slices.SortedStableFunc(slices.Values(files), func(a, b savedFile) int { return rank(a) - rank(b) }) {
		if f.UID != 0 { // backed up when the service user still owned the files
			f.UID = 0
			f.GID = s.gid
			f.Mode = fileMode
		}
		if err := f.write(dir); err != nil {
			return fmt.Errorf("%s: %w", dir.Name(), err)
		}
	}
	return nil
}

// write is like atomicfile.Write but does not follow symlinks that lead out of the directory.
func (f *savedFile) write(root *os.Root) error {
	if !f.Exists {
		return root.RemoveAll(f.Name)
	}
	dir := filepath.Dir(f.Name)
	if err := makeDirs(root, dir, f.UID, f.GID); err != nil {
		return err
	}
	temporary := filepath.Join(dir, "."+filepath.Base(f.Name)+".new")
	_ = root.Remove(temporary) // left behind by a power failure
	file, err := root.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer root.Remove(temporary) //nolint:errcheck // it is gone after the rename
	_, err = file.Write(f.Content)
	if err := errors.Join(err, file.Chown(f.UID, f.GID), file.Chmod(f.Mode), file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := root.Rename(temporary, f.Name); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Join(root.Name(), dir))
}

// makeDirs creates dir and any missing parents with the given owner.
func makeDirs(root *os.Root, dir string, uid, gid int) error {
	if _, err := root.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDirs(root, filepath.Dir(dir), uid, gid); err != nil {
		return err
	}
	return errors.Join(root.Mkdir(dir, dirMode), root.Lchown(dir, uid, gid), root.Chmod(dir, dirMode)) // Chmod overrides root's umask
}
