// Command demo runs a three-node site on this host for half a minute. MQTT clients replay machine readings
// (see cross/internal/dataset), which the gateways forward to a fake Kafka broker over a simulated LTE link.
// Meanwhile, the demo cuts the uplink and kills and restarts a gateway.
//
// At the end, it prints the number of messages that were lost, duplicated or reordered, and exits with status
// 1 if there were any, or if `cistern verify` disagrees.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
)

func main() {
	dataFile := flag.String("data", "", dataset.FlagUsage)
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	ok, err := run(ctx, newScreen(os.Stdout), *dataFile)
	stop()
	switch {
	case errors.Is(err, context.Canceled):
		fmt.Fprintln(os.Stderr, "\ninterrupted; stopped all processes and removed all files")
		os.Exit(130)
	case err != nil:
		fmt.Fprintln(os.Stderr, "\ndemo:", err)
		os.Exit(1)
	case !ok:
		os.Exit(1)
	}
}

// run runs the demo in temporary directories. It returns false if any message was lost, duplicated or
// reordered.
func run(ctx context.Context, s *screen, dataFile string) (ok bool, err error) {
	data, err := dataset.Load(dataFile)
	if err != nil {
		return false, err
	}
	dir, err := os.MkdirTemp("", "cistern-demo-")
	if err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)

	s.heading("Building cistern")
	binaries, err := rig.BuildBinaries(ctx, dir)
	if err != nil {
		return false, cause(ctx, err)
	}
	s.heading("Starting a three-node site")
	start := time.Now()
	site, err := rig.StartMembers(ctx, binaries, gateways, localConfig, reportOften)
	if err != nil {
		return false, cause(ctx, err)
	}
	defer site.Close()
	site.Uplink.SetLink(link)
	s.note("all replicas were in sync after %d ms", time.Since(start).Milliseconds())

	d := newDemo(site, data, s)
	result, err := d.run(ctx)
	if err != nil {
		return false, cause(ctx, err)
	}
	s.table(result)
	if !result.OK() {
		d.saveLogs()
		return false, nil
	}
	return true, cause(ctx, d.verify(ctx, binaries, result.Arrived))
}

// cause returns the context's error if ctx is done, because err is then only a symptom. Otherwise it returns
// err.
func cause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}
