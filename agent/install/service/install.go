package service

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent"
	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/sys"
)

// Change is a set of files for the service's folder.
type Change struct {
	Name  string            // for Undo, such as site-join
	Files map[string][]byte // by their paths in the folder, such as cistern.toml or certs/ca.pem
	// Ignores reports whether an obstacle will be gone at the start, like a port that another program still has. It may be nil.
	Ignores func(error) bool
}

// Obstacles are the reasons why the service can't start. An *config.StartError among them has its cure.
type Obstacles []error

func (o Obstacles) Error() string {
	list := "the service can't start with this configuration:"
	for _, one := range o {
		list += "\n  " + one.Error()
		if start, ok := errors.AsType[*config.StartError](one); ok {
			list += "\n    " + start.Hint
		}
	}
	return list
}

// ReadFile returns the content of a file in a folder. It follows no link that leads out of the folder.
func ReadFile(dir, name string) ([]byte, error) {
	folder, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer folder.Close()
	return folder.ReadFile(name)
}

// Try checks whether the service could start after a change, and changes nothing. It returns the configuration after the
// change, as Stage does. Errors are config.Errors, Obstacles, or those of agent.Check. The files may come from another gateway, so
// the check has the permissions of the service's user.
func (s *Service) Try(change Change) (config.Config, error) {
	// Root's $TMPDIR may be closed to that user.
	return stage("/tmp", s.Dir, change.Files, func(c config.Config, staged string) error {
		if err := share(staged, s.gid); err != nil {
			return err
		}
		_, errs := s.check(c, staged)
		errs = slices.DeleteFunc(errs, func(err error) bool {
			return errors.Is(err, errLowPort) || change.Ignores != nil && change.Ignores(err)
		})
		if len(errs) > 0 {
			return Obstacles(errs)
		}
		return s.AsUser(func() error { return checkStaged(c, s.Dir, staged) })
	})
}

// share lets a group read a new directory and its files.
func share(dir string, gid int) error {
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

// Modes in the service's directory. All there belongs to root and the service's group.
const fileMode, dirMode fs.FileMode = 0o640, 0o750

// Stage returns the configuration that a folder would have with new files, and the error of agent.Check or else of try for it.
// The new files are in the temporary folder staged while try runs. Their paths are not valid afterwards.
func Stage(dir string, files map[string][]byte, try func(c config.Config, staged string) error) (config.Config, error) {
	return stage("", dir, files, func(c config.Config, staged string) error {
		user := privdrop.Find(c.Gateway.Data)
		if user != nil { // it has to read the new files, as it will in folder
			if err := share(staged, user.GID); err != nil {
				return err
			}
		}
		if err := user.Do(func() error { return checkStaged(c, dir, staged) }); err != nil {
			return err
		}
		return try(c, staged)
	})
}

// checkStaged returns the error of agent.Check for the effective configuration, with the paths that the files will have. The
// gateway can write its site config, so call it with the permissions of the gateway's user.
func checkStaged(c config.Config, dir, staged string) error {
	site, err := config.CommittedSiteConfig(c.Gateway.Data)
	if site != "" {
		c, err = config.LoadStaged(dir, staged, site)
	}
	if err != nil {
		return err
	}
	if _, err := agent.Check(c); err != nil {
		return errors.New(strings.ReplaceAll(err.Error(), staged, dir))
	}
	return nil
}

// stage is Stage without agent.Check. The temporary directory is in parent, or with "" in the default place.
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

// keptFile is a file as it was before a change.
type keptFile struct {
	Name     string
	Exists   bool
	Content  []byte
	Mode     fs.FileMode
	UID, GID int
}

// kept is the state before a change.
type kept struct {
	Files    []keptFile
	LowPorts bool // the change has added lowPortsFile
}

// BackupDir has a file for each change that can be undone. Only root can read it.
const BackupDir = "/var/backups/cistern"

func (s *Service) keptPath(name string) string { return s.Path(BackupDir + "/" + name + ".json") }

// Install checks a change with Try, and writes its files. They belong to root, and the service's group can read them. If the configuration
// has a port below 1024, the service gets the right to open it. After an error nothing has changed. Install needs root, and does
// not restart the service. The replaced files are kept for Undo, in the place of those of an earlier change with this name.
func (s *Service) Install(change Change) error {
	c, err := s.Try(change)
	if err != nil {
		return err
	}
	dir, err := os.OpenRoot(s.Dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	before := kept{LowPorts: len(s.checkLowPorts(&c)) > 0}
	var files []keptFile
	for _, name := range slices.Sorted(maps.Keys(change.Files)) {
		old, err := readKept(dir, name)
		if err != nil {
			return fmt.Errorf("%s: %w", s.Dir, err)
		}
		before.Files = append(before.Files, old)
		f := keptFile{name, true, change.Files[name], fileMode, 0, s.gid}
		if files = append(files, f); name == config.MainFile {
			files[len(files)-1].Mode = 0o644 // as in the package; it has no secrets
		}
	}
	if err := s.Keep(change.Name, before); err != nil {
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

// Keep saves a value as JSON in BackupDir.
func (s *Service) Keep(name string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	if err := errors.Join(atomicfile.MkdirAll(filepath.Dir(s.Path(BackupDir)), 0o755), atomicfile.MkdirAll(s.Path(BackupDir), 0o700)); err != nil {
		return err
	}
	return atomicfile.WriteBytes(s.keptPath(name), text)
}

// Kept reads a value that Keep has saved. Without one the error is fs.ErrNotExist.
func (s *Service) Kept(name string, value any) error {
	text, err := os.ReadFile(s.keptPath(name))
	if err != nil {
		return err
	}
	return json.Unmarshal(text, value)
}

// Forget deletes a value that Keep has saved. For the name of a change, the change can't be undone after that.
func (s *Service) Forget(name string) error { return os.RemoveAll(s.keptPath(name)) }

// Undo puts back the files that the change with this name has replaced, and deletes those that it has added. It does not
// restart the service. Without such a change the error is fs.ErrNotExist.
func (s *Service) Undo(name string) error {
	var before kept
	if err := s.Kept(name, &before); err != nil {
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
	return s.Forget(name)
}

func readKept(dir *os.Root, name string) (keptFile, error) {
	info, err := dir.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return keptFile{Name: name}, nil
	}
	if err != nil {
		return keptFile{}, err
	}
	if !info.Mode().IsRegular() {
		return keptFile{}, fmt.Errorf("%s is not a file", name)
	}
	content, err := dir.ReadFile(name)
	stat, _ := sys.StatOf(info)
	return keptFile{name, true, content, info.Mode().Perm(), stat.UID, stat.GID}, err
}

// writeFiles writes or deletes files. The configuration is written after the files that it names, and before files are deleted.
// So the service can start after a power cut.
func (s *Service) writeFiles(dir *os.Root, files []keptFile) error {
	rank := func(f keptFile) int {
		return slices.Index([]bool{f.Exists && f.Name != config.MainFile, f.Exists, true}, true)
	}
	for _, f := range slices.SortedStableFunc(slices.Values(files), func(a, b keptFile) int { return rank(a) - rank(b) }) {
		if f.UID != 0 { // kept from a time when the service's user owned the files
			f.UID, f.GID, f.Mode = 0, s.gid, fileMode
		}
		if err := f.write(dir); err != nil {
			return fmt.Errorf("%s: %w", dir.Name(), err)
		}
	}
	return nil
}

// write is like atomicfile.Write, but follows no link that leads out of folder.
func (f *keptFile) write(folder *os.Root) error {
	if !f.Exists {
		return folder.RemoveAll(f.Name)
	}
	dir := filepath.Dir(f.Name)
	if err := makeDirs(folder, dir, f.UID, f.GID); err != nil {
		return err
	}
	temporary := filepath.Join(dir, "."+filepath.Base(f.Name)+".new")
	_ = folder.Remove(temporary) // of a power cut
	file, err := folder.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer folder.Remove(temporary)
	_, err = file.Write(f.Content)
	if err := errors.Join(err, file.Chown(f.UID, f.GID), file.Chmod(f.Mode), file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := folder.Rename(temporary, f.Name); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Join(folder.Name(), dir))
}

// makeDirs makes a folder and its missing parents, with an owner.
func makeDirs(root *os.Root, dir string, uid, gid int) error {
	if _, err := root.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDirs(root, filepath.Dir(dir), uid, gid); err != nil {
		return err
	}
	return errors.Join(root.Mkdir(dir, dirMode), root.Lchown(dir, uid, gid), root.Chmod(dir, dirMode)) // despite root's umask
}
