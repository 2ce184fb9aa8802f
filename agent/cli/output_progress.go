package cli

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"cistern/gossip/base/human"
)

// stepPrinter returns a function that prints one step of a command on a line of its own.
func stepPrinter(c *cobra.Command) func(format string, args ...any) {
	return func(format string, args ...any) {
		fmt.Fprintf(c.OutOrStdout(), format+"\n", args...)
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
