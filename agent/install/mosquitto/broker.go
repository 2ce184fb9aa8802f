package mosquitto

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/retry"
	"cistern/gossip/base/sys"
)

// Broker is a Mosquitto on this computer, running or not. Its retained messages are read from its database, since no
// subscriber gets all of them: access rules and max_queued_messages apply, and the last ones come during the stop.
type Broker struct {
	PID  int    // 0 if it does not run
	File string // its mosquitto.conf; "" if it runs without one

	database string // its path; "" without persistence
	added    bool   // Save has turned persistence on
	dir      string // that Save has made for the database
}

// Find returns the running Mosquitto that has a port of this mosquitto.conf, or else a stopped one with that file. It finds
// none in a container.
func Find(file string) *Broker {
	ours := Addresses(file)
	ownMounts, _ := os.Readlink("/proc/self/ns/mnt")
	ownNetwork, _ := os.Readlink("/proc/self/ns/net")
	names, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, name := range names {
		process := filepath.Dir(name)
		if text, _ := os.ReadFile(name); string(text) != "mosquitto\n" {
			continue
		}
		line, _ := os.ReadFile(process + "/cmdline")
		if len(line) == 0 { // it has ended
			continue
		}
		b := &Broker{File: argument(line, "-c", "--config-file")}
		b.PID, _ = strconv.Atoi(filepath.Base(process))
		if cwd, _ := os.Readlink(process + "/cwd"); b.File != "" && !filepath.IsAbs(b.File) {
			b.File = filepath.Join(cwd, b.File)
		}
		theirs := []string{":" + cmp.Or(argument(line, "-p", "--port"), "1883")}
		if b.File != "" {
			theirs = Addresses(b.File)
		}
		mounts, _ := os.Readlink(process + "/ns/mnt") // root in a container may lack the right to read these
		network, _ := os.Readlink(process + "/ns/net")
		isHere := mounts == "" || network == ownNetwork && (mounts == ownMounts || sys.SameFile(process+"/root"+b.File, b.File))
		if isHere && slices.ContainsFunc(ours, func(a string) bool { return Overlaps(theirs, a) }) {
			return b
		}
	}
	return &Broker{File: file}
}

// argument returns the value of a flag in the content of /proc/PID/cmdline, or "".
func argument(line []byte, names ...string) string {
	words := append(strings.Split(string(line), "\x00"), "")
	if i := slices.IndexFunc(words, func(w string) bool { return slices.Contains(names, w) }); i >= 0 {
		return words[i+1]
	}
	return ""
}

const (
	maxSave      = 30 * time.Second // for a large database on a slow card
	saveInterval = 200 * time.Millisecond
	// addedLines begins the lines that Save appends to a mosquitto.conf.
	addedLines = "\n# For a moment, by `cistern import-mosquitto --install`:\n"
)

// Save lets a running Mosquitto write its database, and returns the content. Its clients stay connected. If it has no persistence,
// Save turns that on until Close. For a stopped Mosquitto without a database the result is nil.
func (b *Broker) Save(ctx context.Context) (*Database, error) {
	if b.File == "" {
		return nil, errors.New("it runs without a configuration, and so can't write a database")
	}
	if err := b.removeLines(); err != nil { // of a command that was killed
		return nil, err
	}
	c, err := readConf(b.File)
	if err != nil {
		return nil, err
	}
	if b.PID != 0 && !c.general.find("persistence").isTrue() {
		if err := b.addPersistence(c.general); err != nil {
			return nil, err
		}
	} else if !c.general.find("persistence").isTrue() {
		return nil, nil
	}
	b.database = filepath.Join(cmp.Or(b.dir, c.general.value("persistence_location")), cmp.Or(c.general.value("persistence_file"), "mosquitto.db"))
	if b.PID == 0 {
		_, dirErr := os.Stat(filepath.Dir(b.database)) // without the folder, the path may be from a container
		if _, err := os.Stat(b.database); errors.Is(err, fs.ErrNotExist) && dirErr == nil {
			return nil, nil
		}
		return b.Read()
	}
	if !filepath.IsAbs(b.database) {
		cwd, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", b.PID))
		b.database = filepath.Join(cwd, b.database)
	}
	if err := b.awaitSaved(ctx); err != nil {
		return nil, err
	}
	return b.Read()
}

// HasPersistence reports whether the database that Save has found is the Mosquitto's own, which survives its restarts.
func (b *Broker) HasPersistence() bool { return !b.added }

// Read reads the database that Save has found. Mosquitto writes it once more when it stops.
func (b *Broker) Read() (*Database, error) { return ReadDatabase(b.database) }

// SavedAt returns when the database was written, or the zero time. The clock may jump, so only compare it for equality.
func (b *Broker) SavedAt() time.Time {
	info, err := os.Stat(b.database)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// awaitSaved orders Mosquitto to write its database until it has done so. One order may come before a reload, and be ignored.
func (b *Broker) awaitSaved(ctx context.Context) error {
	before := b.SavedAt()
	for began := time.Now(); b.SavedAt().Equal(before); {
		if time.Since(began) > maxSave {
			return fmt.Errorf("it has not written %s within %s: its log has the reason", b.database, maxSave)
		}
		if err := errors.Join(signal(b.PID, signalSave), retry.Sleep(ctx, saveInterval)); err != nil {
			return err
		}
	}
	return nil
}

// addPersistence turns persistence on in the running Mosquitto.
func (b *Broker) addPersistence(general section) (err error) {
	lines := addedLines + "persistence true\n"
	if general.find("persistence_location") == nil { // Mosquitto refuses a second one
		parent := map[bool]string{true: "/run"}[os.Geteuid() == 0] // a unit may have a /tmp of its own
		if b.dir, err = os.MkdirTemp(parent, "mosquitto-"); err != nil {
			return err
		}
		state, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", b.PID))
		_, ids, _ := strings.Cut(string(state), "\nUid:")
		uid := 0
		_, _ = fmt.Sscan(ids, &uid)
		if err := os.Chown(b.dir, uid, -1); err != nil {
			return err
		}
		lines += "persistence_location " + b.dir + "/\n"
	}
	if err := rewrite(b.File, func(text []byte) []byte { return append(text, lines...) }); err != nil {
		return err
	}
	b.added = true
	return signal(b.PID, signalReload)
}

// Close undoes the changes of Save. A Mosquitto that was started again before has its retained messages back.
func (b *Broker) Close() error {
	if !b.added {
		return nil
	}
	b.added = false
	err := b.removeLines()
	if now := Find(b.File); err == nil && now.PID != 0 {
		err = signal(now.PID, signalReload)
	}
	if b.dir != "" {
		err = errors.Join(err, os.RemoveAll(b.dir))
	}
	return err
}

func (b *Broker) removeLines() error {
	return rewrite(b.File, func(text []byte) []byte {
		before, after, _ := bytes.Cut(text, []byte(addedLines))
		for line := range bytes.Lines(after) {
			if !bytes.HasPrefix(line, []byte("persistence")) {
				before = append(before, line...)
			}
		}
		return before
	})
}

// rewrite changes the text of a file, and keeps its owner and mode.
func rewrite(path string, change func([]byte) []byte) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	changed := change(bytes.Clone(text))
	if bytes.Equal(text, changed) {
		return nil
	}
	return atomicfile.Write(path, func(f *os.File) error {
		_, err := f.Write(changed)
		return errors.Join(err, f.Chmod(info.Mode().Perm()))
	})
}

func signal(pid int, s os.Signal) error {
	p, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	defer p.Release()
	return p.Signal(s)
}
