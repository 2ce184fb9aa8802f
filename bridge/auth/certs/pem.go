package certs

import (
	"bytes"
	"encoding/pem"
	"fmt"
	"regexp"
	"strings"

	"cistern/gossip/base/textfile"
)

// separateFiles starts a line wherever a file was appended to another: at its byte order mark, or after a last line
// without a newline. pem.Decode would silently skip the next block.
var separateFiles = strings.NewReplacer("\ufeff", "\n", "----------BEGIN", "-----\n-----BEGIN").Replace

var (
	blockStart = regexp.MustCompile(`(?m)^[ \t]*-+BEGIN `)
	blockEnd   = regexp.MustCompile(`(?m)^[ \t]*-+END `)
)

// readPEM returns the text of a file in which pem.Decode finds every block. It returns an error if that would skip
// one, since a CA would then be missing, or a revoked certificate be valid. Other errors come from [textfile.Read].
func readPEM(file string) ([]byte, error) {
	content, err := textfile.Read(file, maxFileBytes)
	if err != nil {
		return nil, err
	}
	return checkPEM(file, content)
}

// checkPEM is like readPEM for the contents of a file.
func checkPEM(file string, content []byte) ([]byte, error) {
	text := []byte(separateFiles(string(content)))
	if bytes.Contains(text, []byte("\u2d2d\u2d2d")) { // the hyphens of a block in UTF-8, read as UTF-16
		return nil, fmt.Errorf("%s starts in UTF-16 and continues in UTF-8: save its parts as UTF-8, and join them again", file)
	}
	readable := 0
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		readable++
	}
	if all := max(len(blockStart.FindAll(text, -1)), len(blockEnd.FindAll(text, -1))); readable < all {
		return nil, fmt.Errorf("%s: only %d of its %d PEM blocks can be read: replace those that are damaged, incomplete or indented", file, readable, all)
	}
	return text, nil
}

// pemBlocks returns the contents of all PEM blocks of the given type.
func pemBlocks(text []byte, kind string) (all [][]byte) {
	text = []byte(separateFiles(string(text)))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == kind {
			all = append(all, block.Bytes)
		}
	}
	return all
}
