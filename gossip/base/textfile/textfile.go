// Package textfile reads small files that people edit while the gateway runs, and detects their changes.
//
// The file may come from any editor on any system. It may be replaced at any time, or be incomplete.
package textfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"unicode/utf16"
)

// Read returns the text of a file in UTF-8: see Plain. It refuses files of more than bytesMax bytes.
func Read(path string, bytesMax int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Size() > bytesMax {
		return nil, fmt.Errorf("%s has %d bytes; at most %d are allowed", path, info.Size(), bytesMax)
	}
	text, err := io.ReadAll(io.LimitReader(f, bytesMax+1)) // pipes and devices have no size
	if int64(len(text)) > bytesMax {
		return nil, fmt.Errorf("%s has more than the %d bytes that are allowed", path, bytesMax)
	}
	return Plain(text), err
}

// Plain converts a text to UTF-8 without a byte order mark. Notepad and PowerShell on Windows write UTF-16.
func Plain(b []byte) []byte {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(b, []byte{0xff, 0xfe}) || len(b) > 1 && b[0] != 0 && b[1] == 0:
		order = binary.LittleEndian
	case bytes.HasPrefix(b, []byte{0xfe, 0xff}) || len(b) > 1 && b[0] == 0 && b[1] != 0:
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
