package main

import (
	"context"
	"time"

	"cistern/cross/load"
	"cistern/cross/rig"
)

// compareSpeed measures a device that waits for each confirmation, which is the slowest use of a site.
// The peer has to exist on every machine, so it is a loop that writes and syncs a file in dir.
func (d *demo) compareSpeed(ctx context.Context, dir string) (*rig.Comparison, error) {
	d.screen.heading("Measuring one message at a time; make bench-peers compares with Mosquitto and NATS")
	site, err := load.Run(ctx, load.Load{Addresses: d.brokers(0), Clients: 1, InFlight: 1, Size: 256, Duration: time.Second / 2})
	if err != nil {
		return nil, err
	}
	syncTime, err := rig.SyncTime(dir)
	if err != nil {
		return nil, err
	}
	loop := 1 / syncTime.Seconds()
	d.screen.note("the site confirms %s a second on three gateways; a loop writes and syncs one file %s times a second",
		count(int64(site.PerSecond())), count(int64(loop)))
	var c rig.Comparison
	c.Speed("one message at a time", site.PerSecond(), "a loop of write and sync", loop)
	return &c, nil
}
