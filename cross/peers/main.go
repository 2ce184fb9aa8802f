// Command peers compares Cistern with other MQTT servers under the same load. It prints three tables:
//
//   - single: one server. The others are Mosquitto, and NATS with and without a sync of every write.
//   - idle: 10,000 connections that only ping, with the same servers.
//   - replicated: three servers with a replica each. A site of three gateways, with each partitioner, and a NATS cluster
//     that syncs every write.
//
// A PUBACK does not mean the same on all servers. With a single server, Cistern and the syncing NATS have the
// message on flash, Mosquitto and the other NATS only in memory. With three servers, two of them have it on
// flash.
//
// Run it in its own folder, or with make bench-peers. It is a separate module, so that Cistern does not
// depend on nats-server.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
}

// selection has the tables, servers and cells to measure. An empty list selects all.
type selection struct {
	tables, servers, cells []string
	cistern                string
	partitions             int
}

func isSelected(list []string, name string) bool {
	return len(list) == 0 || slices.Contains(list, name)
}

func run() error {
	b := bench{}
	flag.IntVar(&b.rounds, "rounds", 1, "measurements of each cell; the median is shown")
	flag.DurationVar(&b.duration, "each", 4*time.Second, "length of a measurement")
	flag.DurationVar(&b.warmup, "warmup", time.Second, "load before each measurement")
	flag.DurationVar(&b.idle, "idle", time.Minute, "length of a measurement with idle connections")
	quick := flag.Bool("quick", false, "one short round, to test that everything runs")
	var s selection
	list := func(into *[]string) func(string) error {
		return func(s string) error {
			*into = strings.FieldsFunc(s, func(r rune) bool { return r == ',' })
			return nil
		}
	}
	flag.Func("part", "comma-separated tables: single, idle, replicated (default: all)", list(&s.tables))
	flag.Func("only", "comma-separated servers (default: all)", list(&s.servers))
	flag.Func("cells", "comma-separated cells, like 1x1 or 16@100 (default: all)", list(&s.cells))
	flag.StringVar(&s.cistern, "cistern", "", "the gateway's binary; nothing is compiled then")
	flag.IntVar(&s.partitions, "partitions", 1, "partitions of a site")
	dir := flag.String("dir", "../../build/peers-data", "folder for binaries and data, on the disk to test")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if *quick {
		b.rounds, b.warmup, b.duration, b.idle = 1, 200*time.Millisecond, 500*time.Millisecond, time.Second
	}
	if b.rounds < 1 {
		return fmt.Errorf("-rounds %d: want at least 1", b.rounds)
	}
	var err error
	if b.dir, err = filepath.Abs(*dir); err != nil {
		return err
	}
	all, err := tables(ctx, b.dir, s)
	if err != nil {
		return err
	}
	for _, t := range all {
		if err := b.run(ctx, t); err != nil {
			return fmt.Errorf("%s: %w", t.name, err)
		}
	}
	return nil
}
