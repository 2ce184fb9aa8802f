package card

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"

	"cistern/gossip/base/atomicfile"
)

// drive is the FAT partition of an SD card. Names are slash-separated.
type drive interface {
	read(name string) ([]byte, error)
	write(name string, content []byte) error // creates parent directories
	removeAll(name string) error
}

func openDrive(target string) (drive, error) {
	info, err := os.Stat(target)
	switch {
	case err != nil:
		return nil, errors.Unwrap(err) // drop the path, which the caller adds
	case info.IsDir():
		return mounted(target), nil
	case !info.Mode().IsRegular():
		return nil, errors.New(`this is a device: mount its "bootfs" partition and pass the mount point`)
	}
	return openImage(target)
}

// mounted is the directory at which a partition is mounted.
type mounted string

func (m mounted) path(name string) string          { return filepath.Join(string(m), filepath.FromSlash(name)) }
func (m mounted) read(name string) ([]byte, error) { return os.ReadFile(m.path(name)) }
func (m mounted) removeAll(name string) error      { return os.RemoveAll(m.path(name)) }

func (m mounted) write(name string, content []byte) error {
	if err := atomicfile.MkdirAll(m.path(path.Dir(name)), 0o700); err != nil {
		return err
	}
	return atomicfile.WriteBytes(m.path(name), content)
}

// image is the first partition of an image file, in mtools syntax: FILE@@OFFSET.
type image string

// The master boot record is the first sector. It gives the start of the first partition in sectors.
const (
	sectorBytes   = 512
	mbrFirstStart = 454
	mbrSignature  = "\x55\xaa"
)

func openImage(file string) (image, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	mbr := make([]byte, sectorBytes)
	if _, err := io.ReadFull(f, mbr); err != nil || !bytes.HasSuffix(mbr, []byte(mbrSignature)) {
		return "", errors.New("not an SD card image; if it is compressed, like an .img.xz, decompress it first")
	}
	if _, err := exec.LookPath("mcopy"); err != nil {
		return "", errors.New("writing to an image file requires mtools: `apt install mtools`, `brew install mtools`; or flash the image first and pass the SD card's drive")
	}
	return image(fmt.Sprintf("%s@@%d", file, sectorBytes*int64(binary.LittleEndian.Uint32(mbr[mbrFirstStart:])))), nil
}

// run runs an mtools command and returns its output.
func (i image) run(input []byte, tool string, args ...string) ([]byte, error) {
	var stderr strings.Builder
	c := exec.Command(tool, append([]string{"-i", string(i)}, args...)...)
	c.Env = append(os.Environ(), "MTOOLS_SKIP_CHECK=1") // skip the geometry check; an image has no geometry
	c.Stdin = bytes.NewReader(input)
	c.Stderr = &stderr
	out, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", tool, err, strings.TrimSpace(stderr.String()))
	}
	return out, nil
}

func (i image) exists(name string) bool {
	_, err := i.run(nil, "mdir", "::/"+name)
	return err == nil
}

func (i image) read(name string) ([]byte, error) {
	if !i.exists(name) {
		return nil, fs.ErrNotExist
	}
	return i.run(nil, "mcopy", "::/"+name, "-")
}

func (i image) removeAll(name string) (err error) {
	if i.exists(name) {
		_, err = i.run(nil, "mdeltree", "::/"+name)
	}
	return err
}

func (i image) write(name string, content []byte) error {
	for at, c := range name {
		if c == '/' && !i.exists(name[:at]) {
			if _, err := i.run(nil, "mmd", "::/"+name[:at]); err != nil {
				return err
			}
		}
	}
	_, err := i.run(content, "mcopy", "-o", "-", "::/"+name)
	return err
}
