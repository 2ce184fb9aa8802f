package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"sync"
	"time"

	"cistern/gossip/base/human"
)

// Part is one file of a bundle.
type Part struct {
	Name    string // file name
	Content string // a short description
	Timeout time.Duration
	Get     func(ctx context.Context, w io.Writer) error
}

// Result describes a part of a written bundle. Text includes the error if the part is missing or incomplete.
type Result struct{ Name, Text string }

const (
	maxPartBytes = 4 << 20
	contentsFile = "contents.txt" // lists the results
)

// errTooLarge cuts off a part that is larger than maxPartBytes.
var errTooLarge = errors.New("the rest is left out: the limit is " + human.Bytes(maxPartBytes))

// Write writes a tar.gz archive that holds the parts in directory dir, with secrets removed (see Redact). A
// part that fails does not stop the others.
func Write(ctx context.Context, out io.Writer, dir string, parts []Part) ([]Result, error) {
	compressed := gzip.NewWriter(out)
	archive := tar.NewWriter(compressed)
	add := func(name string, text []byte) error {
		header := &tar.Header{Name: path.Join(dir, name), Mode: 0o600, Size: int64(len(text)), ModTime: time.Now(), Format: tar.FormatPAX}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		_, err := archive.Write(text)
		return err
	}
	var results []Result
	var contents strings.Builder
	for _, p := range parts {
		text, partErr := p.get(ctx)
		if path.Ext(p.Name) == ".json" {
			text = redactJSON(text)
		} else {
			text = Redact(text)
		}
		r := Result{p.Name, fmt.Sprintf("%s (%s)", p.Content, human.Bytes(int64(len(text))))}
		switch {
		case partErr != nil && len(text) == 0:
			r.Text = "missing: " + string(Redact([]byte(partErr.Error())))
		case partErr != nil:
			r.Text += ", incomplete: " + string(Redact([]byte(partErr.Error())))
		}
		if len(text) > 0 {
			if err := add(p.Name, text); err != nil {
				return nil, err
			}
		}
		results = append(results, r)
		fmt.Fprintf(&contents, "%s: %s\n", r.Name, r.Text)
	}
	return results, errors.Join(add(contentsFile, []byte(contents.String())), archive.Close(), compressed.Close())
}

// get returns the content of a part. If it also returns an error, the content may be incomplete.
func (p *Part) get(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	b := new(buffer)
	done := make(chan error, 1)
	go func() { done <- p.Get(ctx, b) }()
	var err error
	select {
	case err = <-done:
	case <-ctx.Done(): // Get may ignore ctx
		err = ctx.Err()
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("not finished after %s", p.Timeout)
	}
	return b.close(), err
}

// buffer collects the content of one part, up to maxPartBytes.
type buffer struct {
	mu     sync.Mutex
	text   bytes.Buffer
	closed bool
}

// Write implements io.Writer.
func (b *buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return 0, io.ErrClosedPipe
	}
	if free := maxPartBytes - b.text.Len(); len(p) > free {
		b.text.Write(p[:free])
		return free, errTooLarge
	}
	return b.text.Write(p)
}

// close returns the text. Later writes fail.
func (b *buffer) close() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	return b.text.Bytes()
}
