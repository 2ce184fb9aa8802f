// Package licence collects the licences of a Go program and of all modules that are linked into it. Start
// with Parts and Texts. The list of modules is from the program's build information, the licences are from
// the modules' source folders.
package licence

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// phrases identify licences by their text. The IDs are SPDX's. A file has a licence if it contains the phrase
// text, but not the phrase except. It may have several licences, as that of klauspost/compress does.
var phrases = []struct{ id, text, except string }{
	{id: "Apache-2.0", text: "apache license version 2.0, january 2004"},
	{id: "BSD-2-Clause", text: "redistribution and use in source and binary forms", except: "neither the name"},
	{id: "BSD-3-Clause", text: "neither the name"},
	{id: "EPL-2.0", text: "eclipse public license - v 2.0"},
	{id: "MIT", text: "permission is hereby granted, free of charge, to any person obtaining a copy"},
	{id: "MPL-2.0", text: "mozilla public license version 2.0"},
}

// identify returns the licence of a text as an SPDX expression.
func identify(text string) (string, error) {
	plain := strings.Join(strings.Fields(strings.ToLower(text)), " ")
	plain = strings.ReplaceAll(plain, "mozilla public license, version", "mozilla public license version")
	var found []string
	for _, p := range phrases {
		if strings.Contains(plain, p.text) && (p.except == "" || !strings.Contains(plain, p.except)) {
			found = append(found, p.id)
		}
	}
	if len(found) == 0 {
		return "", errors.New("unknown licence: check that it allows distribution with Cistern, and add it to firmware/licence/terms.go")
	}
	return strings.Join(found, " AND "), nil
}

// Terms are the licence of a program or module.
type Terms struct {
	ID   string // SPDX expression
	Text string // licence, and notice if there is one
}

// Read reads the licence in a module's folder.
func Read(dir string) (Terms, error) {
	licence, err := readFirst(dir, "LICENSE", "LICENSE.md", "LICENSE.txt", "LICENCE", "license", "COPYING")
	if err != nil {
		return Terms{}, err
	}
	id, err := identify(licence)
	if err != nil {
		return Terms{}, fmt.Errorf("%s: %w", dir, err)
	}
	notice, err := readFirst(dir, "NOTICE", "NOTICE.md", "NOTICE.txt")
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return Terms{}, err
	}
	return Terms{id, strings.TrimSpace(licence + "\n" + notice)}, nil
}

func readFirst(dir string, names ...string) (string, error) {
	i := slices.IndexFunc(names, func(n string) bool {
		_, err := os.Stat(filepath.Join(dir, n))
		return err == nil
	})
	if i < 0 {
		return "", fmt.Errorf("%s has none of %s: %w", dir, strings.Join(names, ", "), os.ErrNotExist)
	}
	b, err := os.ReadFile(filepath.Join(dir, names[i]))
	return string(b), err
}
