package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"cistern/cross/rig"
)

const (
	planningSize = 256             // bytes of a message
	planningPace = 2 * time.Second // between two messages of a device; longer than all windows
	day          = 24 * time.Hour

	// planningFor is the duration of a measurement. The kernel writes the times of a file
	// about every 30 s, and once more with the sync at the end of the measurement.
	planningFor = 30 * time.Second
)

// planning measures how many bytes a gateway writes in a day, for docs/site-planning.md.
func planning(ctx context.Context, p *plan) error {
	disk, err := rig.NewDisk(wearDiskBytes)
	if err != nil {
		fmt.Fprintf(p.out, "\nBytes written in a day: not measured, %v\n", err)
		return nil
	}
	defer disk.Close()
	each := planningFor
	if p.quick {
		each = p.duration
	}
	windows := []time.Duration{0, 50 * time.Millisecond, 250 * time.Millisecond, time.Second}
	columns := []string{"messages/s", "payload"}
	for _, w := range windows {
		columns = append(columns, "window "+w.String())
	}
	t := newTable(p.out, "Bytes that a gateway writes in a day (counted by a loop device with ext4)",
		fmt.Sprintf("One partition, JSON of %d bytes, gzip. In brackets: bytes written per byte of payload.", planningSize), columns...)
	for _, rate := range []int{1, 10, 100, 1000} {
		cells := []string{fmt.Sprint(rate), gigabytes(float64(rate*planningSize) * day.Seconds())}
		for _, window := range windows {
			r, err := measure(ctx, pacedSetting(disk, rate, window, each))
			if err != nil {
				return err
			}
			cells = append(cells, fmt.Sprintf("%s (%.2f)", gigabytes(r.amplification()*float64(rate*planningSize)*day.Seconds()), r.amplification()))
		}
		t.row(cells...)
	}
	return nil
}

// pacedSetting returns a setting with this number of messages a second.
func pacedSetting(disk *rig.Disk, rate int, window, each time.Duration) Setting {
	return Setting{
		Engine: "segstore", Dir: filepath.Join(disk.Dir, "cell"), Device: disk.Device(), Duration: each,
		Producers: rate * int(planningPace/time.Second), Batch: 1, Size: planningSize, Partitions: 1, Window: window,
		Pace: planningPace,
	}
}

func gigabytes(bytes float64) string { return fmt.Sprintf("%.2f GB", bytes/1e9) }
