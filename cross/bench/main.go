// Command bench measures the speed of the journal (segstore) and of the drain, and prints the
// tables of docs/performance.md.
//
// It compares the journal with a baseline on the same device. The baseline, "ring", is the
// simplest durable journal: a preallocated file, with one write and one fdatasync
// for each group of appends. It has no index, no partitions and no recovery.
//
// Compare only figures of the same run. The journal and the baseline take turns, each in its
// own process, and the tables show the median of several rounds. The last line names the
// measurements in which the baseline was faster.
//
// Begin with the sections in this file.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"cistern/cross/rig"
)

// plan has the options of a run.
type plan struct {
	out      io.Writer
	dir      string // on the machine's disk
	card     string // in RAM, for the simulated card
	rounds   int
	duration time.Duration // of a measurement
	quick    bool

	// For the end of the output
	figures    []string
	comparison rig.Comparison
}

type section struct {
	name string
	run  func(context.Context, *plan) error
}

// sections are the measurements of the journal, in the order of the output.
var sections = []section{
	{"throughput", throughput},
	{"window", window},
	{"wear", wear},
	{"planning", planning},
	{"opening", opening},
	{"memory", memory},
	{"backlog", backlog},
	{"devices", connectingDevices},
	{"consumers", consumers},
}

// drainSections are the measurements of the drain.
var drainSections = []section{
	{"cpu", drainCPU},
	{"clock", drainClock},
	{"link", drainLink},
	{"fresh", drainFresh},
	{"wire", drainWire},
	{"memory", drainMemory},
}

// kafkaSections need Java and Maven.
var kafkaSections = []section{{"apache", apacheKafka}}

func main() {
	err := asChild(os.Args[1:], os.Stdout)
	if errors.Is(err, errNotChild) {
		err = run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run() error {
	p := plan{out: os.Stdout, rounds: 3, duration: 1200 * time.Millisecond}
	drain := flag.Bool("drain", false, "measure the drain instead of the journal")
	kafka := flag.Bool("kafka", false, "measure what Kafka clients get from a gateway, beside Apache Kafka")
	only := flag.String("only", "", "comma-separated sections (default: all)")
	flag.BoolVar(&p.quick, "quick", false, "one short round, to test this program; its figures mean nothing")
	flag.StringVar(&p.dir, "dir", "build/bench-data", "folder on the disk to measure")
	flag.Parse()
	if p.quick {
		p.rounds, p.duration = 1, 50*time.Millisecond
	}
	wanted := strings.FieldsFunc(*only, func(r rune) bool { return r == ',' })

	var err error
	if p.dir, err = filepath.Abs(p.dir); err != nil {
		return err
	}
	if err := os.MkdirAll(p.dir, 0o755); err != nil {
		return err
	}
	defer os.RemoveAll(p.dir)
	if p.card, err = cardDir(); err != nil {
		return err
	}
	defer os.RemoveAll(p.card)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	fmt.Fprintf(p.out, "%s, %s/%s, %s, %d processors, %s\n",
		time.Now().Format(time.DateOnly), runtime.GOOS, runtime.GOARCH, runtime.Version(), runtime.NumCPU(), kernel())
	chosen := sections
	if *drain {
		chosen = drainSections
	}
	if *kafka {
		chosen = kafkaSections
	}
	for _, s := range chosen {
		if len(wanted) > 0 && !slices.Contains(wanted, s.name) {
			continue
		}
		if err := s.run(ctx, &p); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	if len(p.figures) > 0 {
		fmt.Fprintf(p.out, "\n%s\n", strings.Join(p.figures, "\n"))
	}
	fmt.Fprintf(p.out, "\n%s\n", &p.comparison)
	return nil
}

func kernel() string {
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		return "kernel unknown"
	}
	return "kernel " + strings.TrimSpace(string(release))
}
