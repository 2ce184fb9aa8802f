// Package textfile reads small files that people edit while the gateway is running, and detects changes to
// them.
//
// Such a file may come from any editor on any operating system, may be replaced at any time, and may be
// incomplete.
package textfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"unicode/utf16"
)

// Read returns the contents of a file, converted to UTF-8 by [Plain]. It returns an error if the file is
// larger than maxBytes bytes. Other errors come from the file system.
func Read(path string, maxBytes int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Size() > maxBytes {
		return nil, fmt.Errorf("%s is %d bytes; at most %d are allowed", path, info.Size(), maxBytes)
	}
	text, err := io.ReadAll(io.LimitReader(f, maxBytes+1)) // pipes and devices have no size
	if int64(len(text)) > maxBytes {
		return nil, fmt.Errorf("%s exceeds the limit of %d bytes", path, maxBytes)
	}
	return Plain(text), err
}

// Plain converts text to UTF-8 without a byte order mark. It accepts UTF-16, which Notepad and PowerShell
// write on Windows.
func Plain(b []byte) []byte {
	// Without a byte order mark, UTF-16 is recognized by the zero byte in its first character.
	looksLittleEndian := len(b) > 1 && b[0] != 0 && b[1] == 0
	looksBigEndian := len(b) > 1 && b[0] == 0 && b[1] != 0
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(b, []byte{0xff, 0xfe}) || looksLittleEndian:
		order = binary.LittleEndian
	case bytes.HasPrefix(b, []byte{0xfe, 0xff}) || looksBigEndian:
		order = binary.BigEndian
	}
	if order != nil {
		units := make([]uint16, len(b)/2)
		for i := range units {
			units[i] = order.Uint16(b[2*i:])
		}
		b = []byte(string(utf16.Decode(units)))
	}
	return bytes.TrimPrefix(b, []byte("\ufeff"))
}
