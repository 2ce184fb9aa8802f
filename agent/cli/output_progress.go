package cli

import (
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/rollout/rolling"
	"cistern/gossip/base/human"
)

// progress prints the steps of an upgrade to out. While a file is sent, it also updates a line on
// meter if that is a terminal.
type progress struct {
	out, meter io.Writer
	terminal   bool
}

func newProgress(c *cobra.Command) *progress {
	w := c.ErrOrStderr()
	return &progress{out: c.OutOrStdout(), meter: w, terminal: onTerminal(w)}
}

// Logf prints one step on a line of its own.
func (p *progress) Logf(format string, args ...any) {
	fmt.Fprintf(p.out, format+"\n", args...)
}

// StartUpload implements rolling.Progress.
func (p *progress) StartUpload(gateway string, size int64) rolling.Upload {
	return &upload{progress: p, name: gateway, size: size}
}

// upload prints the progress of sending one file to a gateway.
type upload struct {
	*progress
	name string // of the gateway
	size int64  // of the file, in bytes

	mu      sync.Mutex
	sent    int64 // bytes
	ended   bool
	last    time.Time // of the last line on a terminal
	quarter int64     // last quarter reported when not on a terminal
}

// Write counts bytes that were sent, and prints the progress.
func (u *upload) Write(b []byte) (int, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.sent += int64(len(b)); !u.ended {
		u.print(u.sent)
	}
	return len(b), nil
}

// print prints the progress after n bytes. Without a terminal it prints a line for each quarter.
func (u *upload) print(n int64) {
	if !u.terminal {
		if q := 4 * n / u.size; q > u.quarter {
			u.quarter = q
			u.Logf("%s: %d %% sent", u.name, 25*q)
		}
		return
	}
	if now := time.Now(); now.Sub(u.last) >= progressInterval || n == u.size {
		u.last = now
		text := fmt.Sprintf("%d %% of %s sent", 100*n/u.size, human.Bytes(u.size))
		if n == u.size {
			text = "all sent; the gateway is verifying the package"
		}
		fmt.Fprintf(u.meter, "\r%s: %s\x1b[K", u.name, text)
	}
}

// End removes the progress line from a terminal.
func (u *upload) End() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.ended = true
	if u.terminal {
		fmt.Fprint(u.meter, "\r\x1b[K")
	}
}

// progressInterval is how often a progress line is redrawn.
const progressInterval = 200 * time.Millisecond

// byteMeter returns a function that adds up bytes, and shows the sum on a terminal. The next output
// overwrites its line.
func byteMeter(c *cobra.Command, words string) func(bytes int64) {
	w := c.ErrOrStderr()
	terminal, sum, last := onTerminal(w), int64(0), time.Time{}
	return func(bytes int64) {
		sum += bytes
		if terminal && time.Since(last) >= progressInterval {
			last = time.Now()
			fmt.Fprintf(w, "%s %s\x1b[K\r", human.Bytes(sum), words)
		}
	}
}

// showProgress returns a function that prints the progress of a check. It prints nothing if w is
// not a terminal.
func showProgress(w io.Writer) func(percent int) {
	if !newColors(w).enabled {
		return func(int) {}
	}
	return func(percent int) {
		fmt.Fprintf(w, "\r%d %% of the records", percent)
		if percent == 100 {
			fmt.Fprint(w, "\r\x1b[K")
		}
	}
}
