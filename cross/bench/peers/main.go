// Command peers compares Cistern with other MQTT servers under the same load. The gateway uses its default
// configuration, and each cell takes a minute. It prints the Markdown tables in cross/bench/README.md,
// followed by a line that lists every cell in which Cistern was slower. To read the code, start with
// table.go.
//
// A PUBACK does not mean the same thing on every server. Cistern and NATS sync the message to disk first,
// whereas Mosquitto acknowledges it from memory.
//
// Run it from its own directory, or with make bench-peers. It is a separate module so that Cistern does not
// depend on nats-server.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/smallboard"
	"cistern/cross/internal/tool"
)

func main() { tool.Main("peers", run) }

func run(ctx context.Context, args []string) error {
	if len(args) == 2 && args[0] == smallboard.CardArgument {
		return smallboard.ServeCard(args[1])
	}
	b, s, err := parseFlags()
	if err != nil {
		return err
	}
	all, err := s.apply(tables(s.partitions))
	if err != nil {
		return err
	}
	if err := b.findBinaries(ctx, all); err != nil {
		return err
	}
	if err := raiseFileLimit(); err != nil {
		return err
	}
	syncTime, err := rig.SyncTime(b.dir)
	if err != nil {
		return err
	}
	fmt.Printf("%s, %s/%s, %s, %d CPUs, a disk that syncs in %s ms. Each cell takes %s. Messages are %d bytes of JSON, with QoS 1.\n",
		time.Now().Format(time.DateOnly), runtime.GOOS, runtime.GOARCH, runtime.Version(), runtime.NumCPU(), millis(syncTime), b.duration, payloadBytes)
	for _, t := range all {
		err = errors.Join(err, b.run(ctx, t))
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	fmt.Printf("\n%s\n", &b.comparison)
	return err
}

func parseFlags() (b *bench, s selection, err error) {
	b = &bench{binaries: map[string]string{}}
	list := func(into *[]string) func(string) error {
		return func(s string) error {
			*into = strings.Split(s, ",")
			return nil
		}
	}
	flag.DurationVar(&b.duration, "each", time.Minute, "duration of each cell")
	quick := flag.Bool("quick", false, "run short cells as a smoke test")
	flag.Func("part", "comma-separated tables: single, idle, site, partitions, rest, board (default: all)", list(&s.tables))
	flag.Func("only", "comma-separated servers: cistern, mosquitto, nats (default: all)", list(&s.servers))
	flag.Func("cells", "comma-separated loads that override those of the tables that publish: 16x32 is 16 clients with\n"+
		"32 messages in flight each, 1000@1 is 1,000 clients with 1 message a second each", list(&s.cells))
	flag.IntVar(&s.partitions, "partitions", 2000, "partitions of the larger site in the \"partitions\" table, at most 2,048")
	binary := flag.String("cistern", "", "the gateway's binary (default: compiled from this source tree)")
	dir := flag.String("dir", "../../../build/peers-data", "directory for binaries and data, on the disk to test")
	flag.Parse()

	b.warmup = time.Second
	b.settle = 5 * time.Second
	if *quick {
		b.warmup = 200 * time.Millisecond
		b.settle = 200 * time.Millisecond
		b.duration = 600 * time.Millisecond
	}
	if *binary != "" {
		b.binaries[cistern] = *binary
	}
	if b.dir, err = filepath.Abs(*dir); err != nil {
		return nil, s, err
	}
	return b, s, os.MkdirAll(b.dir, 0o755)
}

// raiseFileLimit lets Mosquitto accept 10,000 connections. The Go runtime raises the open file limit for its
// own process, but child processes inherit it only if it is set explicitly.
func raiseFileLimit() error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	return syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
}
