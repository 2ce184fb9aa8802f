package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"cistern/gossip/base/human"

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

// progressBar shows progress as a bar on a terminal, and otherwise as a line from time to time.
type progressBar struct {
	out       io.Writer
	terminal  bool
	isWaiting bool

	lastLine   time.Time // without a terminal
	startTime  time.Time // when the first records were done
	startCount int64     // their number
}

const (
	barWidth          = 20
	meterLineInterval = 10 * time.Second
)

func newProgressBar(w io.Writer) progressBar { return progressBar{out: w, terminal: onTerminal(w)} }

func (b *progressBar) showRecords(done, total int64, now time.Time) {
	done = min(max(0, done), total)
	percent := int(min(100, max(0, 100*done/max(1, total))))
	text := fmt.Sprintf("%d %%, %s of %s", percent, human.Count(done), human.Plural(total, "record"))
	switch {
	case b.isWaiting:
		b.startTime = time.Time{} // the pause says nothing about the rate
		text += ", waiting"
	case b.startTime.IsZero() && done > 0:
		b.startTime = now
		b.startCount = done
	case done > b.startCount && done < total:
		left := float64(now.Sub(b.startTime)) * float64(total-done) / float64(done-b.startCount)
		text += ", " + human.Age(time.Duration(left)) + " left"
	}
	b.draw(text, percent, now)
}

func (b *progressBar) draw(text string, percent int, now time.Time) {
	if b.lastLine.IsZero() {
		b.lastLine = now
	}
	switch filled := barWidth * percent / 100; {
	case b.terminal:
		fmt.Fprintf(b.out, "\r[%s%s] %s\x1b[K", strings.Repeat("#", filled), strings.Repeat("-", barWidth-filled), text)
	case now.Sub(b.lastLine) >= meterLineInterval:
		b.lastLine = now
		fmt.Fprintln(b.out, text)
	}
}

// clear removes the bar from a terminal.
func (b *progressBar) clear() {
	if b.terminal {
		fmt.Fprint(b.out, "\r\x1b[K")
	}
}
