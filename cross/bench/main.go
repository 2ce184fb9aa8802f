// Command bench benchmarks Cistern and prints the tables in README.md, followed by each figure and its goal.
//
// By default it measures the reference workload, with real gateways and a real upstream behind a slow link
// (see reference.go). The -journal, -drain and -kafka flags each measure a single component instead, and
// -saturation compares the throughput of two gateway binaries.
//
// The journal is compared with a baseline on the same device. The baseline, "ring", is the simplest possible
// durable journal: a preallocated file with one write and one fdatasync per group of appends. It has no
// index, partitions or recovery. The two run alternately, and the tables show the median of several rounds.
//
// Only figures from the same run are comparable. The last line of the output lists the measurements in which
// a peer was faster.
//
// To read the code, start with the lists of sections in this file.
package main

import (
	"cmp"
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

	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/smallboard"
	"cistern/cross/internal/tool"
)

// plan holds the options of a benchmark run.
type plan struct {
	out      io.Writer
	dir      string // directory on the host's disk
	ramDir   string // directory in RAM, which backs the simulated SD card
	rounds   int
	duration time.Duration // duration of each measurement
	quick    bool
	binary   string // path of the gateway binary; empty until it is built
	baseline string // path of a gateway binary to compare with; may be empty

	workload

	// Printed at the end of the run.
	figures    []string
	comparison rig.Comparison
}

type section struct {
	name string
	run  func(context.Context, *plan) error
}

// journalSections are the journal benchmarks, in output order.
var journalSections = []section{
	{"throughput", throughput},
	{"window", window},
	{"wear", onLoopDevice(wear)},
	{"opening", startupTime},
	{"memory", memory},
	{"devices", connectStorm},
}

// drainSections are the drain benchmarks.
var drainSections = []section{
	{"cpu", drainCPU},
	{"link", drainLink},
	{"fresh", drainFresh},
	{"memory", drainMemory},
}

// kafkaSections are the Kafka client benchmarks. They require Java and Maven.
var kafkaSections = []section{{"apache", apacheKafka}}

// saturationSections compare two gateway binaries.
var saturationSections = []section{{"saturation", saturation}}

func main() { tool.Main("bench", run) }

func run(ctx context.Context, args []string) error {
	if len(args) == 3 && args[0] == childArg {
		return childMain(args[1], args[2])
	}
	if len(args) == 2 && args[0] == smallboard.CardArgument {
		return smallboard.ServeCard(args[1])
	}
	p := plan{out: os.Stdout, duration: 1200 * time.Millisecond}
	journal := flag.Bool("journal", false, "measure the journal instead of the reference workload")
	drain := flag.Bool("drain", false, "measure only the drain instead of the reference workload")
	kafka := flag.Bool("kafka", false, "compare Kafka client throughput on a gateway and on Apache Kafka")
	paired := flag.Bool("saturation", false, "compare the maximum MQTT throughput with that of -baseline")
	parts := flag.String("part", "", "comma-separated sections; the reference workload has "+names(referenceSections)+" (default: all)")
	flag.StringVar(&p.binary, "cistern", "", "the gateway's binary `file` (default: compiled from this source tree)")
	flag.StringVar(&p.baseline, "baseline", "", "the gateway binary `file` that dashboard and -saturation compare with")
	flag.Func("rounds", "`number` of repetitions in -journal, -drain and -saturation (default: 3; 5 in -saturation)", positive(&p.rounds))
	p.defineFlags()
	flag.BoolVar(&p.quick, "quick", false, "run one short round as a smoke test; the results are meaningless")
	flag.StringVar(&p.dir, "dir", "build/bench-data", "directory on the disk to measure")
	flag.Parse()
	if *paired {
		p.rounds = cmp.Or(p.rounds, saturationRounds)
	}
	p.rounds = cmp.Or(p.rounds, 3)
	if p.quick {
		p.rounds = 1
		p.duration = 50 * time.Millisecond
	}
	all := referenceSections
	reference := false
	switch {
	case *journal:
		all = journalSections
	case *drain:
		all = drainSections
	case *kafka:
		all = kafkaSections
	case *paired:
		all = saturationSections
	default:
		reference = true
	}
	chosen, err := choose(all, *parts)
	if err != nil {
		return err
	}
	if reference {
		if p.data, err = dataset.Load(p.dataFile); err != nil {
			return err
		}
	}

	if p.dir, err = filepath.Abs(p.dir); err != nil {
		return err
	}
	if err := os.MkdirAll(p.dir, 0o755); err != nil {
		return err
	}
	defer os.RemoveAll(p.dir)
	if p.ramDir, err = os.MkdirTemp("/dev/shm", "cistern-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(p.ramDir)

	fmt.Fprintf(p.out, "%s, %s/%s, %s, %d CPUs\n", time.Now().Format(time.DateOnly), runtime.GOOS, runtime.GOARCH, runtime.Version(), runtime.NumCPU())
	if reference {
		fmt.Fprintln(p.out, &p.workload)
		defer p.workload.close()
	}
	for _, s := range chosen {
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

// choose returns the sections named in the comma-separated list, or all of them if the list is empty.
func choose(all []section, list string) (chosen []section, err error) {
	if list == "" {
		return all, nil
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.IndexFunc(all, func(s section) bool { return s.name == name })
		if i < 0 {
			return nil, fmt.Errorf("-part: unknown section %q; choose from %s", name, names(all))
		}
		chosen = append(chosen, all[i])
	}
	return chosen, nil
}

func names(sections []section) string {
	var all []string
	for _, s := range sections {
		all = append(all, s.name)
	}
	return strings.Join(all, ", ")
}

// gatewayBinary returns the path of the gateway binary, building it first if necessary.
func (p *plan) gatewayBinary(ctx context.Context) (string, error) {
	if p.binary == "" {
		if err := rig.Build(ctx, ".", p.dir, "cistern/agent/cistern"); err != nil {
			return "", err
		}
		p.binary = filepath.Join(p.dir, "cistern")
	}
	return p.binary, nil
}

// startGateway starts a gateway whose data directory is dir/data. The remaining arguments are passed to
// rig.NewGateway.
func (p *plan) startGateway(ctx context.Context, dir, uplink, extraConfig string) (*rig.Gateway, error) {
	program, err := p.gatewayBinary(ctx)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	g, err := rig.NewGateway(program, dir, filepath.Join(dir, "data"), uplink, extraConfig)
	if err != nil {
		return nil, err
	}
	return g, g.Start(ctx)
}

// fullOrQuick returns quick in a quick run, and full otherwise.
func fullOrQuick[T any](p *plan, full, quick T) T {
	if p.quick {
		return quick
	}
	return full
}
