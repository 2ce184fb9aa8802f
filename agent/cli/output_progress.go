package cli

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// stepPrinter returns a function that prints one step of a command on a line of its own.
func stepPrinter(c *cobra.Command) func(format string, args ...any) {
	return func(format string, args ...any) {
		fmt.Fprintf(c.OutOrStdout(), format+"\n", args...)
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
