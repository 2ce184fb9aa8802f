// Command demo runs a three-node site on this machine for half a minute. MQTT clients replay machine
// readings (see cross/internal/dataset), which the gateways send to a fake Kafka broker over a simulated LTE link.
// Meanwhile the uplink is cut, and a gateway is killed and started again.
//
// At the end the demo prints a table with lost, duplicated and disordered messages. It exits
// with status 1 if there are any.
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
		fmt.Fprintln(os.Stderr, "\ninterrupted; all processes are stopped, all files removed")
		os.Exit(130)
	case err != nil:
		fmt.Fprintln(os.Stderr, "\ndemo:", err)
		os.Exit(1)
	case !ok:
		os.Exit(1)
	}
}

// run runs the demo in temporary folders. It returns false if messages were lost, duplicated
// or disordered.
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
	programs, err := rig.BuildPrograms(ctx, dir)
	if err != nil {
		return false, cause(ctx, err)
	}
	s.heading("Starting a site of three gateways")
	start := time.Now()
	site, err := rig.StartMembers(ctx, programs, gateways, configuration)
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
	if !result.Good() {
		d.saveLogs()
	}
	return result.Good(), nil
}

// cause returns the error of ctx if it has ended, because that caused err.
func cause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}
