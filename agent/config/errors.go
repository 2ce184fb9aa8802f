package config

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"cistern/agent/config/configdata"
)

// err returns the sorted errors, or nil.
func (d *document) err() error {
	if len(d.errors) == 0 {
		return nil
	}
	order := func(e *configdata.Error) string { // "false" sorts before "true"
		return fmt.Sprintf("%t %t %9d %9d %s %s", e.Problem != unknownOption, e.File != d.file, e.Line, e.Column, e.Key, e.Problem)
	}
	slices.SortFunc(d.errors, func(a, b *configdata.Error) int { return strings.Compare(order(a), order(b)) })
	for _, e := range d.errors {
		if d.siteFile != "" && cmp.Or(e.File, d.siteFile) == d.siteFile { // users never edit the stored file
			e.File = SiteConfigName
			e.Line = 0
			e.Column = 0
		}
	}
	return d.errors
}

// fail records an error for the option at path. If no file sets the option, the error points at its table.
func (d *document) fail(path, hint, problem string, args ...any) {
	if slices.Contains(d.badArrays, path) {
		return // the bad entry has its own error. It was left empty, and this error may only be about that
	}
	at := d.positionOf(path)
	d.errors = append(d.errors, &configdata.Error{File: at.file, Line: at.line, Column: at.column, Key: path, Problem: fmt.Sprintf(problem, args...), Hint: hint})
}

// positionOf returns the position of an option, falling back to its table and then to just the name of the
// first file.
func (d *document) positionOf(path string) position {
	at, ok := nearest(d.at, path)
	if !ok {
		at.file = d.file
	}
	return at
}

// nearest returns the position of an option, or of the closest enclosing table or list.
func nearest(at map[string]position, path string) (position, bool) {
	for ; path != ""; path = path[:max(0, strings.LastIndexAny(path, ".["))] {
		if place, ok := at[path]; ok {
			return place, true
		}
	}
	return position{}, false
}

const unknownOption = "unknown option"

// failUnknownOption records an error for an unknown option. The hint suggests a similarly named option or the table
// where the option belongs.
func (d *document) failUnknownOption(table, key string, known []declaration) {
	var names []string
	for _, k := range known {
		if k.key != internalTable {
			names = append(names, k.key)
		}
	}
	if slices.Contains(names, key+"_file") {
		d.fail(join(table, key), "put it in a file with mode 0600 and point to it with "+key+"_file", "secrets don't belong in the configuration")
		return
	}
	var otherTables []string
	all, _ := readSample()
	for _, k := range all {
		if k.key == key && k.table != internalTable {
			otherTables = append(otherTables, k.table)
		}
	}
	hint := didYouMean(key, names)
	if hint == "" && len(otherTables) == 1 {
		hint = "it belongs in [" + otherTables[0] + "]"
	}
	d.fail(join(table, key), cmp.Or(hint, "valid options: "+strings.Join(names, ", ")), unknownOption)
}

// failValue records an error for a value that is not allowed.
func (d *document) failValue(path string, v any, k declaration) {
	example := strings.NewReplacer(`""`, `"..."`, "[]", `["..."]`).Replace(k.example)
	problem := "must look like " + example
	hint := ""
	if k.allowed != "" {
		problem = "allowed values are " + k.allowed
		hint = "for example " + k.example
	}
	switch typed := v.(type) {
	case string:
		v = fmt.Sprintf("%.40q", typed)
		hint = cmp.Or(didYouMean(strings.ToLower(typed), strings.Split(strings.ReplaceAll(k.allowed, `"`, ""), ", ")), hint)
		if k.allowed != "" && slices.Contains(k.choices(), typed) {
			hint = "remove the quotes"
		}
	case float64:
		if typed == math.Trunc(typed) {
			v = fmt.Sprintf("%.1f", typed) // 1.0 is wrong where 1 is allowed
		}
	case []any:
		v = "an array"
	case map[string]any:
		v = "a table"
	}
	d.fail(path, hint, "is %v; %s", v, problem)
}

// didYouMean returns a hint naming the entry of words that is closest to word, or "" if none is close enough.
// The edit distance may be at most two, or one for a short word.
func didYouMean(word string, words []string) string {
	best := ""
	limit := 3
	if len(word) < 5 {
		limit = 2
	}
	for _, w := range words {
		if d := distance(word, w); d < limit {
			best = w
			limit = d
		}
	}
	if best == "" {
		return ""
	}
	return fmt.Sprintf("did you mean %q?", best)
}

// maxKeyBytes limits how much of an option name distance compares.
const maxKeyBytes = 64

// distance returns the Levenshtein distance between a and b.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range min(len(a), maxKeyBytes) {
		before := row[0]
		row[0]++
		for j := range len(b) {
			changed := before
			if a[i] != b[j] {
				changed++
			}
			before = row[j+1]
			row[j+1] = min(before+1, row[j]+1, changed)
		}
	}
	return row[len(b)]
}
