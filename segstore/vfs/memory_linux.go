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

// InMemory returns the kind of file system that dir is on if that file system keeps files only in memory,
// where even synced files are lost in a power failure. It returns "" for any other file system or if it
// cannot tell. dir does not have to exist yet.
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
		// The upper layer's path is not visible inside a container or if the initramfs mounted it, so its
		// properties have to decide. Disk-backed file systems that lack FIEMAP, such as ZFS, have larger
		// blocks.
		if isRAMDisk(upperLayer(dir)) || (int(fs.Bsize) == os.Getpagesize() && lacksExtents(dir)) {
			return "an overlay file system"
		}
	}
	if isRAMDisk(dir) {
		return "a RAM disk"
	}
	return ""
}

// deviceNumber returns the device that a directory is on as "major:minor", or "" on error.
func deviceNumber(dir string) string {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return ""
	}
	return fmt.Sprintf("%d:%d", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev)))
}

// isRAMDisk reports whether a directory is on a zram or brd block device.
func isRAMDisk(dir string) bool {
	link, _ := os.Readlink("/sys/dev/block/" + deviceNumber(dir))
	return strings.HasPrefix(strings.TrimPrefix(filepath.Base(link), "z"), "ram")
}

// upperLayer returns the directory that dir's overlay writes to, or "" if it is unknown.
func upperLayer(dir string) string {
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	if m := regexp.MustCompile(`(?m)^\d+ \d+ ` + deviceNumber(dir) + ` .*,upperdir=([^,\n]+)`).FindSubmatch(mounts); m != nil {
		return string(m[1])
	}
	return ""
}

// lacksExtents reports whether dir's file system does not support FIEMAP, which suggests that a new file
// there would have no blocks on a device. An overlay forwards the request to its upper layer.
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
