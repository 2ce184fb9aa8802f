package bundle

import (
	"bytes"
	"io"
	"sync"
)

// maxLogBytes is how much recent log output a gateway keeps in memory: about a thousand lines.
const maxLogBytes = 128 << 10

// Log retains the most recent lines written to it. The zero value is ready to use.
type Log struct {
	mu   sync.Mutex
	text []byte
}

// Write implements io.Writer. p must consist of whole lines.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, p...)
	if len(l.text) > 2*maxLogBytes { // trim rarely, because it copies what remains
		l.text = append([]byte(nil), l.latest()...)
	}
	return len(p), nil
}

// latest returns the whole lines within the last maxLogBytes bytes. l.mu must be held.
func (l *Log) latest() []byte {
	over := len(l.text) - maxLogBytes
	if over <= 0 {
		return l.text
	}
	rest := l.text[over-1:]
	return rest[bytes.IndexByte(rest, '\n')+1:]
}

// WriteTo implements io.WriterTo.
func (l *Log) WriteTo(w io.Writer) (int64, error) {
	l.mu.Lock()
	text := bytes.Clone(l.latest())
	l.mu.Unlock()
	n, err := w.Write(text)
	return int64(n), err
}
