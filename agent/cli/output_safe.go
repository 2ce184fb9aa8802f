package cli

import (
	"fmt"
	"io"
	"regexp"
	"sync"
	"unicode"
	"unicode/utf8"
)

// safeWriter is the stdout or stderr of every command. It escapes control characters, because much of what a
// command prints comes from a gateway or its files. Otherwise a compromised gateway could set the clipboard
// of root's terminal, or make the terminal type a response into root's shell.
//
// On a terminal it lets through the few sequences that the commands use for drawing. It uses JSON escapes, so
// JSON output stays valid. Binary output must be written to unwrap(w).
type safeWriter struct {
	to         io.Writer
	isTerminal bool

	mu      sync.Mutex
	pending []byte // the start of a character or sequence that the next Write may complete
}

var (
	// drawing matches the sequences of colors, redraw and the progress lines.
	drawing = regexp.MustCompile(`^(?:\r|\x1b\[(?:[012]m|3[123]m|[HJK]))`)
	// unfinished matches the start of one at the end of the input.
	unfinished = regexp.MustCompile(`^\x1b(?:\[\d{0,2})?$`)
)

func newSafeWriter(w io.Writer) *safeWriter {
	return &safeWriter{to: w, isTerminal: onTerminal(w) || newColors(w).enabled}
}

// unwrap returns the writer behind a safeWriter, or else w.
func unwrap(w io.Writer) io.Writer {
	if safe, ok := w.(*safeWriter); ok {
		return safe.to
	}
	return w
}

// Write implements io.Writer.
func (w *safeWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	rest := append(w.pending, b...)
	safe := make([]byte, 0, len(b))
	for len(rest) > 0 && utf8.FullRune(rest) {
		r, size := utf8.DecodeRune(rest)
		isText := r == '\n' || r == '\t' || !unicode.IsControl(r)
		if !isText && w.isTerminal {
			if unfinished.Match(rest) {
				break
			}
			if n := len(drawing.Find(rest)); n > 0 {
				safe = append(safe, rest[:n]...)
				rest = rest[n:]
				continue
			}
		}
		if isText {
			safe = utf8.AppendRune(safe, r) // an invalid byte becomes U+FFFD
		} else {
			safe = fmt.Appendf(safe, `\u%04x`, r)
		}
		rest = rest[size:]
	}
	w.pending = append([]byte(nil), rest...)
	if _, err := w.to.Write(safe); err != nil {
		return 0, err
	}
	return len(b), nil
}

// flush marks an incomplete character at the end of the output.
func (w *safeWriter) flush() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.pending) > 0 {
		_, _ = io.WriteString(w.to, string(utf8.RuneError)) // the command has ended
	}
}
