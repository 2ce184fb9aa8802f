package cli

import (
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/term"
)

// watchInterval is the interval of --watch and --until-empty.
const watchInterval = time.Second

// onTerminal reports whether w is a terminal that can move its cursor.
func onTerminal(w io.Writer) bool {
	f, isFile := unwrap(w).(*os.File)
	if !isFile || os.Getenv("TERM") == "dumb" {
		return false
	}
	return term.IsTerminal(int(f.Fd())) && enableEscapes(f)
}

// redraw overwrites the screen of a terminal. Clearing it first would flicker.
func redraw(w io.Writer, text string) error {
	lines := strings.ReplaceAll(text, "\n", "\x1b[K\r\n") // in raw mode a line feed alone keeps the column
	_, err := io.WriteString(w, "\x1b[H"+lines+"\x1b[J")
	return err
}
