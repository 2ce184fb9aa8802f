package bundle

import (
	"bytes"
	"io"
	"sync"
)

// maxLogBytes is the size of the latest log lines that a gateway keeps in memory: about a thousand lines.
const maxLogBytes = 128 << 10

// Log keeps the latest lines that were written to it. Its zero value is empty.
type Log struct {
	mu   sync.Mutex
	text []byte
}

// Write implements io.Writer. p has whole lines.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, p...)
	if len(l.text) > 2*maxLogBytes { // seldom, since it copies the rest
		l.text = append([]byte(nil), l.latest()...)
	}
	return len(p), nil
}

// latest returns the whole lines in the last maxLogBytes bytes. mu is held.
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
