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

func (m *progressBar) showRecords(done, total int64, now time.Time) {
	done = min(max(0, done), total)
	percent := int(min(100, max(0, 100*done/max(1, total))))
	text := fmt.Sprintf("%d %%, %s of %s", percent, human.Count(done), human.Plural(total, "record"))
	switch {
	case m.isWaiting:
		m.startTime = time.Time{} // the pause says nothing about the rate
		text += ", waiting"
	case m.startTime.IsZero() && done > 0:
		m.startTime = now
		m.startCount = done
	case done > m.startCount && done < total:
		left := float64(now.Sub(m.startTime)) * float64(total-done) / float64(done-m.startCount)
		text += ", " + human.Age(time.Duration(left)) + " left"
	}
	m.draw(text, percent, now)
}

func (m *progressBar) draw(text string, percent int, now time.Time) {
	if m.lastLine.IsZero() {
		m.lastLine = now
	}
	switch filled := barWidth * percent / 100; {
	case m.terminal:
		fmt.Fprintf(m.out, "\r[%s%s] %s\x1b[K", strings.Repeat("#", filled), strings.Repeat("-", barWidth-filled), text)
	case now.Sub(m.lastLine) >= meterLineInterval:
		m.lastLine = now
		fmt.Fprintln(m.out, text)
	}
}

// clear removes the bar from a terminal.
func (m *progressBar) clear() {
	if m.terminal {
		fmt.Fprint(m.out, "\r\x1b[K")
	}
}
