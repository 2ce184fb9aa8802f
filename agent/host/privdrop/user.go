package privdrop

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"

	"cistern/gossip/base/sys"
)

// User is a user whose permissions root can assume. A nil *User stands for the process's own user, so its
// methods change nothing.
type User struct {
	UID, GID int
	Groups   []int // supplementary
}

// nogroup is the group used for a user that is unknown on this system, such as the owner of a disk from
// another host.
const nogroup = 65534

// Lookup returns the user with the given ID, including the groups that the system lists for it.
func Lookup(uid int) *User {
	u := &User{UID: uid, GID: nogroup}
	known, err := user.LookupId(strconv.Itoa(uid))
	if err != nil {
		return u
	}
	if gid, err := strconv.Atoi(known.Gid); err == nil {
		u.GID = gid
	}
	ids, _ := known.GroupIds() // missing groups can only reduce access
	for _, id := range ids {
		if gid, err := strconv.Atoi(id); err == nil {
			u.Groups = append(u.Groups, gid)
		}
	}
	return u
}

// IsRoot reports whether this process was started by root on Linux. It remains true after Enter.
func IsRoot() bool { return runtime.GOOS == "linux" && os.Getuid() == 0 }

// isConfinable reports whether Find should look for a user. The container image has a single user, and the
// owner of its volume is meaningless.
func isConfinable() bool { return IsRoot() && os.Getenv("CISTERN_CONTAINER") == "" }

// isRegularUser reports whether a user ID is in the range of UID_MIN and UID_MAX in login.defs(5).
func isRegularUser(uid int) bool { return uid >= 1000 && uid <= 60000 }

// FindService returns the system user who controls where a path leads: the first one that owns a directory
// along the path, or the file itself. It returns nil if there is none, or if this process was not started by
// root. The path need not exist.
//
// Regular users are ignored, because an administrator who runs sudo in a home directory intends to act as
// root.
func FindService(path string) *User {
	if !isConfinable() {
		return nil
	}
	top, _ := OwnerOf("/") // in a user namespace, files of the real root appear to belong to nobody
	for _, step := range walk(path) {
		rootOwned := step.uid == 0 || step.uid == top
		if !rootOwned && !isRegularUser(step.uid) {
			return Lookup(step.uid)
		}
	}
	return nil
}

// Find returns the user who controls a gateway's directory: the result of FindService, or else the
// directory's owner. It returns nil if that is root, or if this process was not started by root.
func Find(dir string) *User {
	if u := FindService(dir); u != nil || !isConfinable() {
		return u
	}
	if uid, ok := OwnerOf(dir); ok && uid != 0 {
		return Lookup(uid)
	}
	return nil
}

// step is a file, directory or symlink that is visited while resolving a path.
type step struct {
	path string
	uid  int
	mode fs.FileMode
}

// maxLinks is the kernel's limit for the symbolic links in a path.
const maxLinks = 40

// walk returns everything that the kernel visits when it resolves path, up to the first missing name. Unlike
// filepath.EvalSymlinks, it includes the directories that a symlink leads out of.
func walk(path string) (steps []step) {
	if !filepath.IsAbs(path) {
		dir, _ := os.Getwd()
		path = dir + "/" + path // not filepath.Abs, which would resolve ".." before a link
	}
	at := "/"
	rest := strings.Split(path, "/")
	for links := 0; len(rest) > 0 && links <= maxLinks; {
		next := filepath.Join(at, rest[0])
		rest = rest[1:]
		info, err := os.Lstat(next)
		if err != nil {
			break
		}
		stat, _ := sys.StatOf(info)
		steps = append(steps, step{next, stat.UID, info.Mode()})
		target, err := os.Readlink(next)
		if err != nil { // not a link
			at = next
			continue
		}
		links++
		if filepath.IsAbs(target) {
			at = "/"
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return steps
}

// ErrNotRootOnly is returned by CheckRootOnly.
var ErrNotRootOnly = errors.New("root does not trust a file that another user can change")

// CheckRootOnly returns ErrNotRootOnly if a user other than root can change the file, or change where its
// path leads. It returns fs.ErrNotExist if the file is missing.
func CheckRootOnly(path string) error {
	for _, step := range walk(path) {
		isLink := step.mode&fs.ModeSymlink != 0
		isSticky := step.mode&fs.ModeSticky != 0 && step.mode.IsDir()
		if step.uid != 0 {
			return fmt.Errorf("%w: %s belongs to %s; check the content of %s, and run `sudo chown -h root %s`",
				ErrNotRootOnly, step.path, Name(step.uid), path, sys.ShellQuote(step.path))
		}
		if step.mode&0o022 != 0 && !isLink && !isSticky {
			return fmt.Errorf("%w: %s has mode %04o; check the content of %s, and run `sudo chmod go-w %s`",
				ErrNotRootOnly, step.path, step.mode.Perm(), path, sys.ShellQuote(step.path))
		}
	}
	_, err := os.Stat(path)
	return err
}

// entered is the state between Enter and Leave, or nil.
var entered atomic.Pointer[entry]

type entry struct {
	user *User
	root User // the IDs before Enter
}

// Enter switches the whole process to the permissions of u until Leave is called. It does nothing if the
// process has already entered a user. After an error the process keeps its previous permissions, and must not
// use u's files.
func (u *User) Enter() error {
	if u == nil || u.UID == 0 || !IsRoot() {
		return nil
	}
	if entered.Load() != nil {
		if os.Geteuid() == 0 {
			return errors.New("internal error: privdrop.Enter inside privdrop.AsRoot")
		}
		return nil
	}
	groups, err := os.Getgroups()
	if err != nil {
		return err
	}
	entered.Store(&entry{u, User{GID: os.Getegid(), Groups: groups}})
	if err := lower(u); err != nil {
		Leave()
		return fmt.Errorf("changing to the user %s: %w", Name(u.UID), err)
	}
	return nil
}

// Leave restores root's permissions if the process has entered a user. Goroutines that use that user's files
// must have finished.
func Leave() {
	if e := entered.Swap(nil); e != nil {
		raise(&e.root)
	}
}

// Restore returns a function that undoes a later Enter, or does nothing if the process has already entered a
// user. Use it as `defer privdrop.Restore()()`.
func Restore() func() {
	if entered.Load() != nil {
		return func() {}
	}
	return Leave
}

// Do calls f with the permissions of u. That affects all goroutines. Calls may be nested, but must not overlap
// otherwise.
func (u *User) Do(f func() error) error {
	defer Restore()()
	if err := u.Enter(); err != nil {
		return err
	}
	return f()
}

// AsRoot calls f with root's permissions, if the process has entered a user. Only the calling goroutine and
// the child processes that it starts have them. f must not use a path that the user controls, or has chosen.
func AsRoot[T any](f func() (T, error)) (T, error) {
	e := entered.Load()
	if e == nil {
		return f()
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if os.Geteuid() == 0 { // a nested call
		return f()
	}
	setThread(&e.root)
	defer setThread(e.user)
	return f()
}

// Commit makes Enter irreversible, for a process that is about to serve the network. The process keeps only
// the capabilities to bind privileged ports and to hold a virtual IP, and child processes don't inherit them.
// Without a preceding Enter it does nothing.
func Commit() error {
	e := entered.Swap(nil)
	if e == nil {
		return nil
	}
	if err := dropRoot(e.user); err != nil {
		return fmt.Errorf("changing to the user %s: %w", Name(e.user.UID), err)
	}
	return nil
}
