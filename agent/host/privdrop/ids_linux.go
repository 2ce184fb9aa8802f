package privdrop

import (
	"errors"
	"fmt"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// lower sets the effective IDs of all threads. Setting only the file system IDs is not enough, because
// /proc/sys checks the effective ones.
func lower(u *User) error {
	if err := errors.Join(syscall.Setgroups(u.Groups), syscall.Setegid(u.GID)); err != nil {
		return err
	}
	if err := syscall.Seteuid(u.UID); err != nil {
		return err
	}
	return forbidDumps()
}

// forbidDumps clears the dumpable flag. It must follow every ID change, which resets the flag to the value of
// the sysctl fs.suid_dumpable.
func forbidDumps() error { return unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) }

// raise undoes lower. After a failure the process has fewer permissions than it expects, which is safe.
func raise(root *User) {
	_ = errors.Join(syscall.Seteuid(0), syscall.Setegid(root.GID), syscall.Setgroups(root.Groups))
}

// setThread sets the effective user and group of the current thread only. It panics on failure, because the
// thread would otherwise run other goroutines with the wrong IDs.
func setThread(u *User) {
	const unchanged = ^uintptr(0)
	_, _, groupErr := syscall.RawSyscall(sysSetresgid, unchanged, uintptr(u.GID), unchanged)
	_, _, userErr := syscall.RawSyscall(sysSetresuid, unchanged, uintptr(u.UID), unchanged)
	if groupErr != 0 || userErr != 0 {
		panic(fmt.Sprintf("changing to user %d: %v; to group %d: %v", u.UID, userErr, u.GID, groupErr))
	}
	_ = forbidDumps() // already succeeded in lower
}

// dropRoot sets all IDs of all threads, and must be called after lower. It requires a binary built without
// cgo, as all of ours are.
func dropRoot(u *User) error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var has, kept [2]unix.CapUserData
	if err := unix.Capget(&header, &has[0]); err != nil {
		return err
	}
	kept[0].Permitted = has[0].Permitted & (1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_BIND_SERVICE)
	kept[0].Effective = kept[0].Permitted
	for _, option := range []uintptr{unix.PR_SET_KEEPCAPS, unix.PR_SET_NO_NEW_PRIVS} {
		if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, option, 1, 0, 0, 0, 0); errno != 0 {
			return errno
		}
	}
	if err := errors.Join(syscall.Setresgid(u.GID, u.GID, u.GID), syscall.Setresuid(u.UID, u.UID, u.UID)); err != nil {
		return err
	}
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET, uintptr(unsafe.Pointer(&header)), uintptr(unsafe.Pointer(&kept[0])), 0); errno != 0 {
		return errno
	}
	return forbidDumps()
}
