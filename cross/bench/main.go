// Command bench measures Cistern and prints the tables of README.md, each figure beside its goal.
//
// By default it measures the reference workload, with real gateways and a real upstream behind a slow link:
// see reference.go. -journal, -drain and -kafka measure one component each.
//
// The journal is compared with a baseline on the same device. The baseline, "ring", is the
// simplest durable journal: a preallocated file, with one write and one fdatasync
// for each group of appends. It has no index, no partitions and no recovery. The two take
// turns, and the tables show the median of several rounds.
//
// Compare only figures of the same run. The last line names the measurements in which a peer was faster.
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

	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/smallboard"
	"cistern/cross/internal/tool"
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

	workload

	// For the end of the output
	figures    []string
	comparison rig.Comparison
}

type section struct {
	name string
	run  func(context.Context, *plan) error
}

// journalSections are the measurements of the journal, in the order of the output.
var journalSections = []section{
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

func main() { tool.Main("bench", run) }

func run(ctx context.Context, args []string) error {
	if len(args) == 3 && args[0] == childArgument {
		return asChild(args[1], args[2])
	}
	if len(args) == 2 && args[0] == smallboard.CardArgument {
		return smallboard.ServeCard(args[1])
	}
	p := plan{out: os.Stdout, rounds: 3, duration: 1200 * time.Millisecond}
	journal := flag.Bool("journal", false, "measure the journal instead of the reference workload")
	drain := flag.Bool("drain", false, "measure the drain alone instead of the reference workload")
	kafka := flag.Bool("kafka", false, "measure what Kafka clients get from a gateway, beside Apache Kafka")
	parts := flag.String("part", "", "comma-separated sections; the reference workload has "+names(referenceSections)+" (default: all)")
	flag.StringVar(&p.program, "cistern", "", "the gateway's binary `file` (default: compiled from this source tree)")
	p.defineFlags()
	flag.BoolVar(&p.quick, "quick", false, "one short round, to test this program; its figures mean nothing")
	flag.StringVar(&p.dir, "dir", "build/bench-data", "folder on the disk to measure")
	flag.Parse()
	if p.quick {
		p.rounds, p.duration = 1, 50*time.Millisecond
	}
	all, isReference := referenceSections, false
	switch {
	case *journal:
		all = journalSections
	case *drain:
		all = drainSections
	case *kafka:
		all = kafkaSections
	default:
		isReference = true
	}
	chosen, err := choose(all, *parts)
	if err != nil {
		return err
	}
	if isReference {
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
	if p.card, err = os.MkdirTemp("/dev/shm", "cistern-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(p.card)

	fmt.Fprintf(p.out, "%s, %s/%s, %s, %d processors\n", time.Now().Format(time.DateOnly), runtime.GOOS, runtime.GOARCH, runtime.Version(), runtime.NumCPU())
	if isReference {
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

// choose returns the sections with these comma-separated names, or all if there is none.
func choose(all []section, list string) (chosen []section, err error) {
	if list == "" {
		return all, nil
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.IndexFunc(all, func(s section) bool { return s.name == name })
		if i < 0 {
			return nil, fmt.Errorf("-part: there is no section %q; choose from %s", name, names(all))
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

// gatewayProgram returns the path of the gateway's binary, which it compiles if necessary.
func (p *plan) gatewayProgram(ctx context.Context) (string, error) {
	if p.program == "" {
		if err := rig.Build(ctx, ".", p.dir, "cistern/agent/cistern"); err != nil {
			return "", err
		}
		p.program = filepath.Join(p.dir, "cistern")
	}
	return p.program, nil
}

// startGateway starts a gateway whose data folder is dir/data. uplink and more are as for rig.NewGateway.
func (p *plan) startGateway(ctx context.Context, dir, uplink, more string) (*rig.Gateway, error) {
	program, err := p.gatewayProgram(ctx)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	g, err := rig.NewGateway(program, dir, filepath.Join(dir, "data"), uplink, more)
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
