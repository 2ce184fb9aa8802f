package apachekafka

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// ArchiveClasses stores the classes that a broker loads in a class data sharing archive (JEP 310), unless
// there already is one. Later brokers and tools map that file, instead of unpacking and verifying each class
// again. It starts a broker, so it pays off only before tests that start many.
func (l *Libs) ArchiveClasses(ctx context.Context) error {
	if l.hasArchive() {
		return nil
	}
	work, err := os.MkdirTemp(filepath.Dir(l.dir), "archive-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	list := filepath.Join(work, "classes")
	archive := filepath.Join(work, "classes.jsa")
	if err := l.listClasses(ctx, work, list); err != nil {
		return err
	}
	args := slices.Concat(fastStartJVM, []string{"-Xshare:dump", "-XX:SharedClassListFile=" + list, "-XX:SharedArchiveFile=" + archive, "-cp", l.classPath()})
	if out, err := exec.CommandContext(ctx, l.java, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("archiving the classes of Kafka %s: %w\n%s", l.version, err, out)
	}
	return os.Rename(archive, l.archive())
}

// listClasses starts and stops a broker in dir, which writes the classes that it loads to the file list.
func (l *Libs) listClasses(ctx context.Context, dir, list string) error {
	b, err := NewBroker(ctx, l, Options{Dir: dir})
	if err != nil {
		return err
	}
	defer b.quorum.zookeeper.kill()
	listing := *l // only for the broker: ZooKeeper would overwrite the list
	listing.JVM = append(slices.Clone(fastStartJVM), "-XX:DumpLoadedClassList="+list)
	b.libs = &listing
	if err := b.Start(ctx); err != nil {
		return err
	}
	return b.Stop()
}

func (l *Libs) archive() string { return filepath.Join(l.dir, "classes.jsa") }

func (l *Libs) hasArchive() bool {
	_, err := os.Stat(l.archive())
	return err == nil
}
