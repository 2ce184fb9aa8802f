// Command demo runs a site of three gateways on this machine for half a minute. MQTT clients
// publish measurements of the machine, which the gateways send to a simple Kafka broker.
// Meanwhile the uplink is cut, and a gateway is killed and started again.
//
// At the end the demo prints a table with lost, duplicated and disordered messages. It exits
// with status 1 if there are any. Otherwise its last line compares the site's speed with that of the disk.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"cistern/cross/rig"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	ok, err := run(ctx, newScreen(os.Stdout))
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
func run(ctx context.Context, s *screen) (ok bool, err error) {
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
	s.note("all replicas were in sync after %d ms", time.Since(start).Milliseconds())

	d := newDemo(site, s)
	result, err := d.run(ctx)
	if err != nil {
		return false, cause(ctx, err)
	}
	if !result.Good() {
		s.table(result)
		d.saveLogs()
		return false, nil
	}
	comparison, err := d.compareSpeed(ctx, dir)
	s.table(result)
	if err != nil {
		return false, cause(ctx, err)
	}
	s.note("%s", comparison)
	return true, nil
}

// cause returns the error of ctx if it has ended, because that caused err.
func cause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}
