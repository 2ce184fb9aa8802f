package config

import (
	_ "embed"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/pelletier/go-toml/v2"
)

// Sample documents and declares every option. Lines starting with ## are comments. A line starting with a
// single # gives an option and its default, followed by the allowed values and its Scope. Two blank lines end
// a section.
//
//go:embed sample.toml
var Sample string

// ShortSample returns the options that a typical site needs: the part of each section above its "Rarely
// needed" line, without the allowed values. Sections without that line are omitted.
func ShortSample() string {
	var short strings.Builder
	for section := range strings.SplitSeq(Sample, "\n\n\n") {
		if usual, _, found := strings.Cut(section, "## Rarely needed:\n"); found {
			short.WriteString(usual)
		}
	}
	short.WriteString("## Streams, limits, MQTT upstream and all other options: cistern config --all\n")
	return regexp.MustCompile(`  +# .*`).ReplaceAllString(short.String(), "")
}

// declaration is an option or table declared in sample.toml.
type declaration struct {
	table, key string // such as mqtt.route[0] and filter
	line       int
	example    string // such as filter = "#"
	allowed    string // such as "auto", 10ms to 1m; "" if every value of its type is allowed
	required   bool   // only applies if its table is in the file
	scope      string // a key of scopes; "" to inherit the table's scope
}

// readSample returns the declarations in the order of the sample, and the defaults.
var readSample = sync.OnceValues(func() (declarations []declaration, defaults map[string]any) {
	text := regexp.MustCompile(`(?m)^# `).ReplaceAllString(Sample+internalOptions, "")
	if err := toml.Unmarshal([]byte(text), &defaults); err != nil {
		panic("config: sample.toml: " + err.Error())
	}
	text = regexp.MustCompile(`(?m)^##   `).ReplaceAllString(text, "") // examples also declare options
	lines := strings.Split(text, "\n")
	for path, at := range positions(input{text: []byte(text)}) {
		d := declaration{line: at.line}
		d.table, d.key = split(path)
		example, allowed, _ := strings.Cut(lines[at.line-1], "  # ")
		d.example = strings.TrimSpace(example)
		allowed, d.scope = cutScope(allowed)
		d.allowed, d.required = strings.CutPrefix(allowed, "required")
		d.allowed = strings.TrimPrefix(d.allowed, ": ")
		declarations = append(declarations, d)
	}
	slices.SortFunc(declarations, func(a, b declaration) int { return a.line - b.line })
	return declarations, defaults
})

var entryIndex = regexp.MustCompile(`\[\d+\]`)

// optionsIn returns the options that table may contain.
func optionsIn(table string) (keys []declaration) {
	table = entryIndex.ReplaceAllString(table, "[0]")
	all, _ := readSample()
	for _, d := range all {
		if d.table == table && !strings.HasSuffix(d.key, "]") {
			keys = append(keys, d)
		}
	}
	return keys
}

// entryDefaults returns the defaults of an entry in a list of tables.
func entryDefaults(path string) (values map[string]any) {
	var text strings.Builder
	for _, d := range optionsIn(path) {
		if !d.required && !strings.HasPrefix(d.example, "[") {
			text.WriteString(d.example + "\n")
		}
	}
	if err := toml.Unmarshal([]byte(text.String()), &values); err != nil {
		panic(err) // the text is part of the binary
	}
	return values
}
