package rig

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// Comparison collects the measurements in a run where Cistern did worse than a peer. Each benchmark prints it
// as its last line. The zero value is ready to use.
type Comparison struct {
	compared int
	slower   []string
}

// Speed compares two rates in the same unit. Higher is better.
func (c *Comparison) Speed(name string, ours float64, peer string, theirs float64) {
	c.add(ours < theirs, name, "", ours/theirs, peer)
}

// Cost compares two amounts of the given kind, such as "CPU" or "latency". Lower is better.
func (c *Comparison) Cost(name, kind string, ours float64, peer string, theirs float64) {
	c.add(ours > theirs, name, kind+" ", ours/theirs, peer)
}

func (c *Comparison) add(worse bool, name, kind string, ratio float64, peer string) {
	c.compared++
	text := fmt.Sprintf("%.2f", ratio)
	if ratio < 0.01 {
		text = fmt.Sprintf("%.1g", ratio)
	}
	if worse && text != "1.00" {
		c.slower = append(c.slower, fmt.Sprintf("%s (%s%s × %s)", name, kind, text, peer))
	}
}

// String returns a line like "Slower than its peer: 1 × 1 (0.15 × Mosquitto), at rest (CPU 2.30 × NATS)."
func (c *Comparison) String() string {
	list := strings.Join(c.slower, ", ")
	switch {
	case c.compared == 0:
		list = "not known, no peer was measured"
	case list == "":
		list = "nothing"
	}
	return "Slower than its peer: " + list + "."
}

// SyncTime returns the mean time it takes to overwrite and sync one block of a file in dir, which is a lower
// bound for any durable acknowledgment. The measurement takes half a second.
func SyncTime(dir string) (time.Duration, error) {
	name := filepath.Join(dir, "sync-time")
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|syscall.O_DSYNC, 0o644)
	if err != nil {
		return 0, err
	}
	defer os.Remove(name)
	defer f.Close()
	block := make([]byte, 4096)
	_, err = f.Write(block) // not timed, because it allocates the block
	began := time.Now()
	n := time.Duration(0)
	for err == nil && (n == 0 || time.Since(began) < time.Second/2) {
		_, err = f.WriteAt(block, 0)
		n++
	}
	return time.Since(began) / max(1, n), err
}
