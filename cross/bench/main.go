// Command bench measures the speed of the journal (segstore) and of the drain, and prints the
// tables of README.md.
//
// It compares the journal with a baseline on the same device. The baseline, "ring", is the
// simplest durable journal: a preallocated file, with one write and one fdatasync
// for each group of appends. It has no index, no partitions and no recovery.
//
// Compare only figures of the same run. The journal and the baseline take turns, and the
// tables show the median of several rounds. The last line names the
// measurements in which the baseline was faster.
//
// Begin with the sections in this file.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"cistern/cross/build"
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
	program  string // the gateway's binary; "" before it is compiled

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
	{"wear", onLoopDevice(wear)},
	{"planning", onLoopDevice(planning)},
	{"opening", opening},
	{"memory", memory},
	{"devices", connectingDevices},
}

// drainSections are the measurements of the drain.
var drainSections = []section{
	{"cpu", drainCPU},
	{"link", drainLink},
	{"fresh", drainFresh},
	{"memory", drainMemory},
}

// kafkaSections need Java and Maven.
var kafkaSections = []section{{"apache", apacheKafka}}

func main() { build.Command("bench", run) }

func run(ctx context.Context, args []string) error {
	if len(args) == 3 && args[0] == childArgument {
		return asChild(args[1], args[2])
	}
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
	if p.card, err = os.MkdirTemp("/dev/shm", "cistern-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(p.card)

	fmt.Fprintf(p.out, "%s, %s/%s, %s, %d processors\n", time.Now().Format(time.DateOnly), runtime.GOOS, runtime.GOARCH, runtime.Version(), runtime.NumCPU())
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

// startGateway starts a gateway whose data folder is dir/data. uplink and more are as for rig.NewGateway.
func (p *plan) startGateway(ctx context.Context, dir, uplink, more string) (*rig.Gateway, error) {
	if p.program == "" {
		if err := rig.Build(ctx, ".", p.dir, "cistern/agent/cistern"); err != nil {
			return nil, err
		}
		p.program = filepath.Join(p.dir, "cistern")
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	g, err := rig.NewGateway(p.program, dir, filepath.Join(dir, "data"), uplink, more)
	if err != nil {
		return nil, err
	}
	return g, g.Start(ctx)
}

// either returns full, or quick in a quick run.
func either[T any](p *plan, full, quick T) T {
	if p.quick {
		return quick
	}
	return full
}
