package main

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"cistern/agent/verify"
	"cistern/cross/internal/rig"
)

// reportOften spares the demo a minute's wait for the status reports that `cistern verify` needs.
func reportOften(g *rig.Gateway) error { return g.Set("status", "report", "1s") }

// verify shows the output of `cistern verify`. It returns an error unless that finds the site complete up to now, with
// the given number of records.
func (d *demo) verify(ctx context.Context, p rig.Binaries, records int64) (err error) {
	d.screen.heading("Checking again with `cistern verify`, which needs only Kafka")
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	d.site.Uplink.SetLink(rig.Link{}) // the command runs beside Kafka, which advertises the uplink's address
	brokers := "--brokers=" + d.site.Uplink.Address()
	until := "--until=" + time.Now().Format(time.RFC3339Nano)
	var r verify.Result
	_ = rig.Poll(ctx, func() bool { // a timeout shows in the outcome
		r, err = p.Verify(ctx, brokers, until)
		return r.Outcome != verify.Unproven
	})
	if err != nil {
		return err
	}
	out, err := exec.CommandContext(ctx, p.Cistern, "verify", brokers).CombinedOutput()
	for line := range strings.Lines(string(out)) {
		fmt.Fprint(d.screen.out, "  ", line)
	}
	if r.Outcome != verify.Complete || len(r.Sites) != 1 || r.Sites[0].Records != records {
		return fmt.Errorf("`cistern verify` disagrees: it should find one complete site with %s records", formatCount(records))
	}
	return err
}
