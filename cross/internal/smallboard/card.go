package smallboard

import (
	"context"
	"fmt"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// The simulated SD card is ext4 on a loop device whose backing file lives in a FUSE file system. The loop
// device turns each flush into an fsync of that file, which takes cardFlush. This gives any unmodified
// application a real file system and page cache. Reads and writes run at memory speed.
const (
	cardBytes = 2000 << 20 // fits in a 32-bit int
	cardFlush = 4 * time.Millisecond

	// CardArgument is the first argument with which New re-executes the current binary; the second is a
	// directory. The binary must then call [ServeCard]. A separate process is needed because one that served
	// its own file system could not be killed while it was blocked on it.
	CardArgument = "card"
)

// ServeCard mounts the FUSE file system on dir, prints a line, and serves it until it is unmounted.
func ServeCard(dir string) error {
	server, err := fs.Mount(dir, &cardDir{}, &fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: true, DisableXAttrs: true}})
	if err != nil {
		return err
	}
	fmt.Println("mounted")
	server.Wait()
	return nil
}

type cardDir struct{ fs.Inode }

func (d *cardDir) Create(ctx context.Context, _ string, _, _ uint32, _ *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, unix.Errno) {
	data, err := unix.Mmap(-1, 0, cardBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE|unix.MAP_NORESERVE)
	if err != nil {
		return nil, nil, 0, fs.ToErrno(err)
	}
	file := &cardFile{MemRegularFile: fs.MemRegularFile{Data: data}}
	return d.NewPersistentInode(ctx, file, fs.StableAttr{}), nil, fuse.FOPEN_DIRECT_IO, 0
}

// cardFile is a file in memory with a slow fsync.
type cardFile struct{ fs.MemRegularFile }

// Open bypasses the page cache, which would count toward the board's memory limit.
func (*cardFile) Open(context.Context, uint32) (fs.FileHandle, uint32, unix.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

// Allocate rejects requests to punch holes, which MemRegularFile would silently ignore.
func (*cardFile) Allocate(context.Context, fs.FileHandle, uint64, uint64, uint32) unix.Errno {
	return unix.EOPNOTSUPP
}

// Fsync sleeps in the kernel, because time.Sleep can overshoot by up to a millisecond.
func (*cardFile) Fsync(context.Context, fs.FileHandle, uint32) unix.Errno {
	remaining := unix.NsecToTimespec(int64(cardFlush))
	for unix.Nanosleep(&remaining, &remaining) == unix.EINTR {
	}
	return 0
}
