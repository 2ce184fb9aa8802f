package card

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/textproto"
	"os"
	"path"
	"regexp"
	"strconv"
	"strings"
)

// Package identifies a Debian package of Cistern.
type Package struct {
	Version      string // in Debian's format
	Architecture string // armhf, arm64 or amd64
}

var (
	errNotPackage = errors.New("not a Debian package of Cistern")
	errTruncated  = errors.New("the package is truncated: copy it again")
)

// A package is an ar archive; see deb(5). Each member has a header with its name and size in text form.
const (
	arMagic       = "!<arch>\n"
	arHeaderBytes = 60
	// maxControlBytes limits the unpacked size of the archive that holds the control file and maintainer
	// scripts.
	maxControlBytes = 1 << 20
)

// validField matches Debian versions and architectures, which end up in file names and messages.
var validField = regexp.MustCompile(`^[0-9A-Za-z][0-9A-Za-z.+~:-]{0,127}$`)

// ReadPackage reads the control file of a package, and checks that the package is complete. It does not use dpkg, which
// macOS and Windows lack.
func ReadPackage(file string) (Package, error) {
	f, err := os.Open(file)
	if err != nil {
		return Package{}, err
	}
	defer f.Close()
	fields, err := readArchive(f)
	p := Package{Version: fields.Get("Version"), Architecture: fields.Get("Architecture")}
	switch {
	case err != nil:
		return Package{}, fmt.Errorf("%s: %w", file, err)
	case fields.Get("Package") != "cistern":
		return Package{}, fmt.Errorf("%s: this is the package %.80q, not cistern", file, fields.Get("Package"))
	case !validField.MatchString(p.Version) || !validField.MatchString(p.Architecture):
		return Package{}, fmt.Errorf("%s: %w: invalid version %.80q or architecture %.80q", file, errNotPackage, p.Version, p.Architecture)
	}
	return p, nil
}

// readArchive returns the fields of a package's control file.
func readArchive(f io.ReaderAt) (fields textproto.MIMEHeader, err error) {
	header := make([]byte, arHeaderBytes)
	if _, err := f.ReadAt(header[:len(arMagic)], 0); err != nil || string(header[:len(arMagic)]) != arMagic {
		return nil, errNotPackage
	}
	for at := int64(len(arMagic)); ; {
		if _, err := f.ReadAt(header, at); err != nil {
			return nil, errTruncated
		}
		name := strings.TrimRight(string(header[:16]), " /")
		size, err := strconv.ParseInt(strings.TrimSpace(string(header[48:58])), 10, 64)
		if err != nil || size < 0 {
			return nil, errNotPackage
		}
		at += arHeaderBytes
		if _, err := f.ReadAt(header[:1], at+size-1); err != nil {
			return nil, errTruncated
		}
		switch {
		case strings.HasPrefix(name, "control.tar"):
			if fields, err = readControl(io.NewSectionReader(f, at, size)); err != nil {
				return nil, fmt.Errorf("%w: %s: %w", errNotPackage, name, err)
			}
		case strings.HasPrefix(name, "data.tar"): // the last member
			return fields, nil
		}
		at += size + size%2
	}
}

// readControl returns the fields of the control file in control.tar.gz. Debian allows other kinds of compression
// for that archive, but nfpm, which builds Cistern's packages, always uses gzip.
func readControl(compressed io.Reader) (textproto.MIMEHeader, error) {
	r, err := gzip.NewReader(compressed)
	if err != nil {
		return nil, err
	}
	for archive := tar.NewReader(io.LimitReader(r, maxControlBytes)); ; {
		file, err := archive.Next()
		if err != nil {
			return nil, err
		}
		if path.Clean(file.Name) == "control" {
			text := io.MultiReader(archive, strings.NewReader("\n\n")) // a blank line ends the header
			return textproto.NewReader(bufio.NewReader(text)).ReadMIMEHeader()
		}
	}
}
