package vfs

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// InMemory names the kind of file system of dir if it keeps files only in memory, so that a power cut deletes them
// although they were synced. It returns "" for other file systems, and if it can't tell. dir need not exist yet.
func InMemory(dir string) string {
	var fs unix.Statfs_t
	err := unix.Statfs(dir, &fs)
	if parent := filepath.Dir(dir); err == unix.ENOENT && parent != dir {
		return InMemory(parent)
	}
	if err != nil {
		return ""
	}
	switch uint32(fs.Type) {
	case unix.TMPFS_MAGIC:
		return "tmpfs"
	case unix.RAMFS_MAGIC:
		return "ramfs"
	case unix.OVERLAYFS_SUPER_MAGIC:
		// The upper layer has no path in a container, or if the initramfs has mounted it. Then its properties have to tell:
		// the file systems of disks that lack FIEMAP, like ZFS, have larger blocks.
		if isRAMDisk(upperLayer(dir)) || int(fs.Bsize) == os.Getpagesize() && lacksExtents(dir) {
			return "an overlay file system"
		}
	}
	if isRAMDisk(dir) {
		return "a RAM disk"
	}
	return ""
}

// deviceOf returns the device of a folder as "major:minor", or "" after an error.
func deviceOf(dir string) string {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return ""
	}
	return fmt.Sprintf("%d:%d", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev)))
}

// isRAMDisk reports whether a folder is on a block device of zram or brd.
func isRAMDisk(dir string) bool {
	link, _ := os.Readlink("/sys/dev/block/" + deviceOf(dir))
	return strings.HasPrefix(strings.TrimPrefix(filepath.Base(link), "z"), "ram")
}

// upperLayer returns the folder to which the overlay of dir writes, or "" if that is unknown.
func upperLayer(dir string) string {
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	if m := regexp.MustCompile(`(?m)^\d+ \d+ ` + deviceOf(dir) + ` .*,upperdir=([^,\n]+)`).FindSubmatch(mounts); m != nil {
		return string(m[1])
	}
	return ""
}

// lacksExtents reports whether a new file in dir can't have blocks on a device: its file system does not know FIEMAP.
// An overlay passes that request to its upper layer.
func lacksExtents(dir string) bool {
	f, err := os.CreateTemp(dir, ".probe")
	if err != nil {
		return false
	}
	defer os.Remove(f.Name())
	defer f.Close()
	const fiemap = 0xc020660b  // FS_IOC_FIEMAP
	request := [4]uint64{1: 1} // struct fiemap: count the extents of the first byte
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), fiemap, uintptr(unsafe.Pointer(&request)))
	return errno == unix.EOPNOTSUPP
}
