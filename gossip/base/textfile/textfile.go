// Package textfile reads the small files that people supply or edit, and detects changes to them.
//
// Such a file may come from any editor on any operating system, may be replaced at any time, and may be
// incomplete.
package textfile

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Read returns the contents of a file, converted by [Plain]. It returns an error if the file is larger than maxBytes
// bytes, or is not text: see [ErrNotText]. Other errors come from the file system.
func Read(path string, maxBytes int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadOpen(f, maxBytes)
}

// ReadOpen is like [Read] for a file that is open, and returns the same errors.
func ReadOpen(f *os.File, maxBytes int64) ([]byte, error) {
	if info, err := f.Stat(); err == nil && info.Size() > maxBytes {
		return nil, fmt.Errorf("%s is %d bytes; at most %d are allowed", f.Name(), info.Size(), maxBytes)
	}
	content, err := io.ReadAll(io.LimitReader(f, maxBytes+1)) // pipes and devices have no size
	if err != nil {
		return nil, err
	}
	if int64(len(content)) > maxBytes {
		return nil, fmt.Errorf("%s exceeds the limit of %d bytes", f.Name(), maxBytes)
	}
	text := Plain(content)
	if bytes.IndexByte(text, 0) >= 0 {
		return nil, notText(f.Name(), content)
	}
	return text, nil
}

// Plain returns text that starts with a byte order mark, as Notepad and PowerShell write it, as UTF-8 without the mark.
// Anything else stays as it is, even if it is not valid UTF-8.
func Plain(b []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), b) // cannot fail: it replaces invalid UTF-16
	return text
}

// NewReader is like [Plain] for a stream.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}
