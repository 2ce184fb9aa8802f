// Command peers compares Cistern with other MQTT servers under the same load. The gateway has its default
// configuration, and each cell takes a minute. The output is the Markdown tables of cross/bench/README.md, and
// a last line with all cells in which Cistern was behind. Begin with table.go.
//
// A PUBACK does not mean the same on all servers. Cistern and NATS have synced the message to flash. Mosquitto
// confirms from memory.
//
// Run it in its own folder, or with make bench-peers. It is a separate module, so that Cistern does not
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
	if err := b.findPrograms(ctx, all); err != nil {
		return err
	}
	if err := raiseFileLimit(); err != nil {
		return err
	}
	syncTime, err := rig.SyncTime(b.dir)
	if err != nil {
		return err
	}
	fmt.Printf("%s, %s/%s, %s, %d processors, a disk that syncs in %s ms. Each cell takes %s. Messages are JSON of %d bytes, with QoS 1.\n",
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
	b = &bench{programs: map[string]string{}}
	list := func(into *[]string) func(string) error {
		return func(s string) error {
			*into = strings.Split(s, ",")
			return nil
		}
	}
	flag.DurationVar(&b.duration, "each", time.Minute, "length of a cell")
	quick := flag.Bool("quick", false, "short cells, to test that everything runs")
	flag.Func("part", "comma-separated tables: single, idle, site, partitions, rest, board (default: all)", list(&s.tables))
	flag.Func("only", "comma-separated servers: cistern, cistern-gateway, mosquitto, nats (default: all)", list(&s.servers))
	flag.Func("cells", "comma-separated loads that replace those of the tables with messages: 16x32 is 16 clients with\n"+
		"32 messages in flight each, 1000@1 is 1,000 clients with 1 message a second each", list(&s.cells))
	flag.IntVar(&s.partitions, "partitions", 2000, "partitions of the larger site in the table \"partitions\", 2,048 at most")
	binary := flag.String("cistern", "", "the gateway's binary (default: compiled from this source tree)")
	dir := flag.String("dir", "../../../build/peers-data", "folder for binaries and data, on the disk to test")
	flag.Parse()

	b.warmup, b.settle = time.Second, 5*time.Second
	if *quick {
		b.warmup, b.settle, b.duration = 200*time.Millisecond, 200*time.Millisecond, 600*time.Millisecond
	}
	if *binary != "" {
		b.programs[cistern] = *binary
	}
	if b.dir, err = filepath.Abs(*dir); err != nil {
		return nil, s, err
	}
	return b, s, os.MkdirAll(b.dir, 0o755)
}

// raiseFileLimit lets Mosquitto accept 10,000 connections. Go raises the limit only for its own process,
// unless the program sets it.
func raiseFileLimit() error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	return syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
}
