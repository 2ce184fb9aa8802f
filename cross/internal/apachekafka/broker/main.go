// Command broker runs an Apache Kafka broker on loopback until it is interrupted. If a command follows the
// flags, broker instead runs that command with the broker's address in the environment variable UPSTREAM,
// stops the broker, and exits with the command's status.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"cistern/cross/internal/apachekafka"
)

func main() {
	dir := flag.String("dir", "build/kafka", "directory for the jars, data and log")
	listen := flag.String("listen", "127.0.0.1:9092", "host:port on loopback; port 0 picks a free port")
	fresh := flag.Bool("fresh", false, "use a new data directory and remove it on exit")
	fetch := flag.Bool("fetch", false, "only download the jars, and archive their classes so that brokers start faster")
	version := flag.String("version", apachekafka.Version, "version of Apache Kafka")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	if *fetch {
		err = prepare(ctx, *dir, *version)
	} else {
		err = run(ctx, *dir, *version, *listen, *fresh, flag.Args())
	}
	var exit exitStatus
	switch {
	case errors.As(err, &exit):
		os.Exit(int(exit))
	case err != nil:
		logf("%v", err)
		os.Exit(1)
	}
}

func logf(format string, args ...any) { fmt.Fprintf(os.Stderr, "kafka: "+format+"\n", args...) }

func run(ctx context.Context, dir, version, listen string, fresh bool, command []string) error {
	libs, err := apachekafka.FetchVersion(ctx, dir, version, logf)
	if err != nil {
		return err
	}
	o := apachekafka.Options{Dir: dir, Listen: listen}
	if fresh {
		o.Properties = apachekafka.LongSessions
		if o.Dir, err = os.MkdirTemp(dir, "data-"); err != nil {
			return err
		}
		defer os.RemoveAll(o.Dir)
	}
	inUse, err := lock(o.Dir)
	if err != nil {
		return err
	}
	defer inUse.Close()
	start := time.Now()
	b, err := apachekafka.NewBroker(ctx, libs, o)
	if err != nil {
		return err
	}
	if err := b.Start(ctx); err != nil {
		return err
	}
	logf("Apache Kafka is listening on %s after %.1f s (%s, pid %d); data in %s, log in %s", b.Addr(),
		time.Since(start).Seconds(), version, b.PID(), b.Data(), filepath.Join(o.Dir, "broker.log"))
	if len(command) == 0 {
		outcome := "kept"
		if fresh {
			outcome = "deleted"
		}
		logf("press Ctrl-C to stop it; the data will be %s", outcome)
		err = wait(ctx, b)
	} else {
		err = runCommand(ctx, b, command)
	}
	return errors.Join(err, b.Stop())
}

// lock prevents a second broker from using the same data directory and corrupting it.
func lock(dir string) (*os.File, error) {
	f, err := os.Create(filepath.Join(dir, "in-use"))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("another broker is using the data in %s; to run one with its own data: make kafka ARGS='-fresh -listen 127.0.0.1:9093'", dir)
	}
	return f, nil
}

// wait returns on Ctrl-C, or when the broker exits unexpectedly.
func wait(ctx context.Context, b *apachekafka.Broker) error {
	select {
	case <-ctx.Done():
		logf("stopping")
		return nil
	case <-b.Exited():
		return errors.New("the broker exited unexpectedly; see its log")
	}
}

// exitStatus is the exit status of a command that failed. The command has already printed its own error.
type exitStatus int

func (s exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(s)) }

// runCommand runs a command with the broker's address in UPSTREAM.
func runCommand(ctx context.Context, b *apachekafka.Broker, command []string) error {
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), "UPSTREAM="+b.Addr())
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	err := cmd.Run()
	if status := (*exec.ExitError)(nil); errors.As(err, &status) {
		return exitStatus(status.ExitCode())
	}
	return err
}

// prepare does everything that only the first broker of a version needs.
func prepare(ctx context.Context, dir, version string) error {
	libs, err := apachekafka.FetchVersion(ctx, dir, version, logf)
	if err != nil {
		return err
	}
	return libs.ArchiveClasses(ctx)
}
