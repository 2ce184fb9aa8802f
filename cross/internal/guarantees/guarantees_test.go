package guarantees

import (
	"os"
	"regexp"
	"slices"
	"testing"
)

var (
	linkedPage     = regexp.MustCompile(`\]\((reference/[a-z-]+\.md)`)
	exceptionTable = regexp.MustCompile(`(?m)^\| exception \|.*\n(\|.*\n)+`)
	nameInRow      = regexp.MustCompile("(?m)^\\| `([a-z0-9-]+)` \\|")
	nameInText     = regexp.MustCompile("\\(`([a-z0-9-]+)`\\)")
)

func readPage(t *testing.T, name string) string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

func find(pattern *regexp.Regexp, text string) (names []string) {
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		names = append(names, match[1])
	}
	return names
}

// Every exception is on the page of guarantees, or one link away from it.
func TestExceptionsMatchDocs(t *testing.T) {
	overview := readPage(t, "guarantees.md")
	listed := find(nameInText, overview)
	var mentioned []string // on other pages, a name in parentheses may also be an option
	for _, name := range find(linkedPage, overview) {
		page := readPage(t, name)
		mentioned = append(mentioned, find(nameInText, page)...)
		for _, table := range exceptionTable.FindAllString(page, -1) {
			listed = append(listed, find(nameInRow, table)...)
		}
	}
	for _, name := range listed {
		if !slices.Contains(All, Exception(name)) {
			t.Errorf("the docs list the exception %s, which this package does not define", name)
		}
	}
	for _, e := range All {
		if !slices.Contains(slices.Concat(listed, mentioned), string(e)) {
			t.Errorf("the docs lack the exception %s", e)
		}
	}
}
