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

// Broker is a Mosquitto on this host, whether running or not. Its retained messages are read from its
// database because a subscriber would not get all of them: the ACL and max_queued_messages apply, and the
// last ones arrive during shutdown.
type Broker struct {
	PID  int    // 0 if it is not running
	File string // its mosquitto.conf; "" if it runs without one

	database string // path of the database; "" without persistence
	added    bool   // Save enabled persistence
	dir      string // temporary directory that Save created for the database
}

// Find returns the running Mosquitto that listens on one of the ports in the mosquitto.conf file, or else a
// stopped Broker for that file. It does not find a Mosquitto that runs in a container.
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
		cmdline, _ := os.ReadFile(process + "/cmdline")
		if len(cmdline) == 0 { // the process has exited
			continue
		}
		b := &Broker{File: flagValue(cmdline, "-c", "--config-file")}
		b.PID, _ = strconv.Atoi(filepath.Base(process))
		if b.File != "" && !filepath.IsAbs(b.File) {
			cwd, _ := os.Readlink(process + "/cwd")
			b.File = filepath.Join(cwd, b.File)
		}
		theirs := []string{":" + cmp.Or(flagValue(cmdline, "-p", "--port"), "1883")}
		if b.File != "" {
			theirs = Addresses(b.File)
		}
		mounts, _ := os.Readlink(process + "/ns/mnt") // root in a container may not be allowed to read these
		network, _ := os.Readlink(process + "/ns/net")
		sharesFiles := func() bool { return mounts == ownMounts || sys.SameFile(process+"/root"+b.File, b.File) }
		isHere := mounts == "" || (network == ownNetwork && sharesFiles())
		if isHere && slices.ContainsFunc(ours, func(a string) bool { return Overlaps(theirs, a) }) {
			return b
		}
	}
	return &Broker{File: file}
}

// flagValue returns the value of a flag in the contents of /proc/PID/cmdline, or "".
func flagValue(cmdline []byte, names ...string) string {
	words := append(strings.Split(string(cmdline), "\x00"), "")
	if i := slices.IndexFunc(words, func(w string) bool { return slices.Contains(names, w) }); i >= 0 {
		return words[i+1]
	}
	return ""
}

const (
	saveTimeout  = 30 * time.Second // allows for a large database on a slow disk
	saveInterval = 200 * time.Millisecond
	// addedLines marks the start of the lines that Save appends to a mosquitto.conf. removeLines searches for
	// this exact text.
	addedLines = "\n# For a moment, by `cistern import-mosquitto --install`:\n"
)

// Save makes a running Mosquitto write its database and returns the contents. Clients stay connected. If
// persistence is off, Save enables it until Close. It returns nil for a stopped Mosquitto that has no
// database.
func (b *Broker) Save(ctx context.Context) (*Database, error) {
	if b.File == "" {
		return nil, errors.New("it runs without a configuration, and so can't write a database")
	}
	if err := b.removeLines(); err != nil { // left behind by a command that was killed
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
		_, dirErr := os.Stat(filepath.Dir(b.database)) // if the directory is missing, the path may be inside a container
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

// HasPersistence reports whether the database that Save found is Mosquitto's own, and so survives restarts.
func (b *Broker) HasPersistence() bool { return !b.added }

// Read reads the database that Save found. Mosquitto writes it again when it stops.
func (b *Broker) Read() (*Database, error) { return ReadDatabase(b.database) }

// SavedAt returns when the database was written, or the zero time. The clock may jump, so only compare it for equality.
func (b *Broker) SavedAt() time.Time {
	info, err := os.Stat(b.database)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// awaitSaved signals Mosquitto to write its database until it has done so. A single signal might arrive
// before a reload and be ignored.
func (b *Broker) awaitSaved(ctx context.Context) error {
	before := b.SavedAt()
	for start := time.Now(); b.SavedAt().Equal(before); {
		if time.Since(start) > saveTimeout {
			return fmt.Errorf("it has not written %s within %s: its log has the reason", b.database, saveTimeout)
		}
		if err := errors.Join(signal(b.PID, signalSave), retry.Sleep(ctx, saveInterval)); err != nil {
			return err
		}
	}
	return nil
}

// addPersistence enables persistence in the running Mosquitto.
func (b *Broker) addPersistence(general section) (err error) {
	lines := addedLines + "persistence true\n"
	if general.find("persistence_location") == nil { // Mosquitto rejects a duplicate
		parent := map[bool]string{true: "/run"}[os.Geteuid() == 0] // the unit may have a private /tmp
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

// Close undoes the changes made by Save. A Mosquitto that was restarted before Close gets its retained
// messages back.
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

// rewrite changes the contents of a file, preserving its owner and mode.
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
	defer p.Release() //nolint:errcheck // like Close
	return p.Signal(s)
}
