package main

import (
	"encoding/binary"
	"testing"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"
)

func inUTF16(text string) string {
	b, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(text)))
	return string(b)
}

// The card is the same after an editor on Windows has saved every file that the command reads.
func TestFilesWithByteOrderMarks(t *testing.T) {
	for name, save := range map[string]func(string) string{
		"Notepad":    func(text string) string { return "\ufeff" + text },
		"PowerShell": func(text string) string { return inUTF16("\ufeff" + text) },
	} {
		t.Run(name, func(t *testing.T) {
			const userData = "#cloud-config\nhostname: pi-1\n"
			w := newWorkstation(t)
			drive := flash(t, save(userData))
			w.run("pi-1", true, drive, kafka)
			writeFiles(t, w.site, map[string]string{"wifi.nmconnection": "[connection]\nid=Süd\n"})
			w.run("pi-1", true, drive)
			want := readFiles(t, drive)
			if want["user-data"] != userData {
				t.Errorf("got the user-data %q, which cloud-init ignores", want["user-data"])
			}
			for file, text := range readFiles(t, w.site) {
				writeFiles(t, w.site, map[string]string{file: save(text)})
			}
			w.run("pi-1", true, drive)
			if diff := cmp.Diff(want, readFiles(t, drive)); diff != "" {
				t.Errorf("the card (-before +after):\n%s", diff)
			}
		})
	}
}

func TestBrokenUserDataIsNamed(t *testing.T) {
	for text, want := range map[string]string{
		"#cloud-config\nhostname: pi-1\nusers:\n\t- name: anna\n": "invalid YAML: line 4",
		"#cloud-config\nhostname:pi-1\n":                          "line 2 is not a setting",
		"#cloud-config\nhostname: pi-1\n# S\xfcd\n":               "line 3 is not in UTF-8",
		inUTF16("#cloud-config\nhostname: pi-1\n"):                "UTF-16 without a byte order mark",
	} {
		newWorkstation(t).reject(want, flash(t, text), kafka)
	}
	for text, want := range map[string]string{
		"":                            "",
		"#cloud-config\n# empty\n":    "",
		"#cloud-config\n---\n":        "",
		"#!/bin/sh\n\techo a: b: c\n": "",
		"#cloud-config\r\nhostname: pi-1\r\nhostname: Pi-2\r\n": "pi-2",
	} {
		drive := flash(t, text)
		if got, err := imagerHostname(drive), checkUserData(drive); got != want || err != nil {
			t.Errorf("%q: got the host name %q, %v; want %q", text, got, err, want)
		}
	}
}
